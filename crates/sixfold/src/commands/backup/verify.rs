//! `sixfold backup verify`.

use admin::Terminal;
use admin::backups::{ScratchOptions, Verified, Verifier, check_programs};
use anyhow::Context as _;
use input::plural;
use registry::Client;
use serde_json::json;
use system::signals;

use super::args::VerifyArgs;
use crate::output::print_either;

pub(super) fn run(args: &VerifyArgs) -> anyhow::Result<()> {
    let scratch = (!args.storage_only).then(|| scratch_options(args)).transpose()?;
    let control = Client::new(&args.source.cluster.control_address()?);
    let volume = (!args.all).then(|| args.volume.to_string());
    let verifier = Verifier::new(control, &args.source.location()?, volume, scratch, &Terminal)?;
    let volumes = verifier.volumes()?;
    signals::install()?;
    let passed = |verified| print(args.source.json, verified);
    let Some(period) = args.every else { return verifier.run(&volumes, &passed) };
    verifier.repeat(period, &passed);
    Ok(())
}

fn scratch_options(args: &VerifyArgs) -> anyhow::Result<ScratchOptions> {
    check_programs()?;
    let program = std::env::current_exe().context("cannot locate the sixfold executable")?;
    let mut options = ScratchOptions::new(program, args.superuser.clone());
    options.cache_dir.clone_from(&args.cache_dir);
    Ok(options)
}

fn print(as_json: bool, verified: Verified) -> anyhow::Result<()> {
    let Verified { name, engine, lsn, objects, pages, counts, .. } = verified;
    let mut fields =
        json!({ "name": name, "lsn": lsn.to_string(), "objects": objects, "pages": pages });
    for any in admin::engines::all() {
        fields[any.table_checker().json_field] = json!(counts.filter(|_| any == engine));
    }
    let tables = counts.map_or_else(String::new, |counts| {
        let checker = engine.table_checker().name;
        let tables = plural(counts.tables, "table");
        let indexes = plural(counts.indexes, "index");
        let databases = plural(counts.databases, "database");
        format!("; {checker} passed {tables} and {indexes} in {databases}")
    });
    print_either(as_json, &json!({ "verified": fields }), || {
        format!(
            "the backup of volume {name} is intact: checked {}, restored LSN {lsn}, read {}{tables}",
            plural(objects, "object"),
            plural(pages, "page")
        )
    })
}
