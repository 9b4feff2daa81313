//! What can be ordered: engine versions and instance classes.

use std::collections::BTreeSet;

use registry::EngineVersion;
use registry::sizes::{Resources, SERVERLESS, Size, UNSIZED, class_edits};
use serde_json::{Value, json};

use super::action::{Action, action};
use super::listing::{self, Listing};
use crate::model::engines;
use crate::state::State;
use crate::{Params, Result};

/// Other families and sizes are accepted too.
const CLASSES: [(&str, &str); 2] = [
    ("t3 t4g", "micro small medium large"),
    ("r5 r6g r6i r7g r7i r8g x2g", "large xlarge 2xlarge 4xlarge 8xlarge 12xlarge 16xlarge"),
];

pub(super) const ACTIONS: &[Action] = &[
    action(
        "DescribeDBEngineVersions",
        list,
        &[
            "Engine EngineVersion DBParameterGroupFamily DefaultOnly IncludeAll",
            "ListSupportedCharacterSets ListSupportedTimezones",
            listing::PARAMETERS,
        ],
    ),
    action(
        "DescribeOrderableDBInstanceOptions",
        orderable,
        &["Engine EngineVersion DBInstanceClass Vpc", listing::PARAMETERS],
    ),
    // Sixfold never changes a cluster by itself.
    action(
        "DescribePendingMaintenanceActions",
        |_, _| Ok(json!({ "PendingMaintenanceActions": [] })),
        &["ResourceIdentifier", listing::PARAMETERS],
    ),
];

const ORDERABLE: Listing = Listing {
    name: "OrderableDBInstanceOptions",
    order: &["EngineVersion", "DBInstanceClass"],
    filters: &[],
};

const LISTING: Listing = Listing {
    name: "DBEngineVersions",
    order: &["Engine", "EngineVersion"],
    filters: &[
        ("db-parameter-group-family", "DBParameterGroupFamily"),
        ("engine", "Engine"),
        ("engine-mode", "SupportedEngineModes"),
        ("engine-version", "EngineVersion"),
        ("status", "Status"),
    ],
};

/// Those of `installed` that the request asks for, each with its version as that spells it.
fn chosen<'a>(
    state: &State<'_>,
    params: &'a Params,
    installed: &'a [EngineVersion],
) -> Vec<(&'a EngineVersion, &'a str)> {
    let version = params.text("EngineVersion");
    let fits = |engine: &&EngineVersion| {
        let name = engines::name(engine);
        params.text("Engine").is_none_or(|given| given.eq_ignore_ascii_case(&name))
            && params
                .text("DBParameterGroupFamily")
                .is_none_or(|given| engines::has_family(engine, given))
            && (version.is_none()
                || engines::find(state.control, &name, version)
                    .is_ok_and(|found| found == **engine))
    };
    installed
        .iter()
        .filter(fits)
        .map(|engine| (engine, version.unwrap_or(&engine.version)))
        .collect()
}

fn list(state: &State<'_>, params: &Params) -> Result<Value> {
    let installed = engines::installed(state.control)?;
    let describe = |(engine, version): (&EngineVersion, &str)| {
        let later = installed
            .iter()
            .skip_while(|other| *other != engine)
            .skip(1)
            .filter(|other| other.name == engine.name)
            // Nothing is upgraded to MySQL itself.
            .filter(|other| !other.profile().needs_version);
        let targets = later.map(|to| {
            json!({ "Engine": engines::name(to), "EngineVersion": to.version, "IsMajorVersionUpgrade": true, "AutoUpgrade": false })
        });
        let minor =
            engines::installed_minor(state.control, engine)?.map(|minor| format!(".{minor}"));
        Ok(json!({
            "Engine": engines::name(engine),
            "EngineVersion": version,
            "MajorEngineVersion": engine.version,
            "DBParameterGroupFamily": engines::family_for(engine, version),
            "DBEngineDescription": format!("Sixfold ({})", engine.name),
            "DBEngineVersionDescription": format!("{} {}{}", engine.profile().server, engine.version, minor.unwrap_or_default()),
            "SupportedEngineModes": ["provisioned"],
            "Status": "available",
            "ValidUpgradeTarget": Value::from_iter(targets),
            "ExportableLogTypes": [],
            "SupportedFeatureNames": [],
            "SupportsGlobalDatabases": true,
            "SupportsLocalWriteForwarding": engine.can_forward_writes(),
        }))
    };
    let mut chosen = chosen(state, params, &installed);
    if params.is_set("DefaultOnly")? {
        chosen.dedup_by_key(|(engine, _)| &engine.name);
    }
    LISTING.page(params, chosen.into_iter().map(describe).collect::<Result<Vec<_>>>()?)
}

fn orderable(state: &State<'_>, params: &Params) -> Result<Value> {
    params.required("Engine")?;
    let (installed, hosts, resources) = (
        engines::installed(state.control)?,
        state.control.hosts()?,
        Resources::all(state.control)?,
    );
    let mut classes = vec![UNSIZED.to_owned(), SERVERLESS.to_owned()];
    for (families, sizes) in CLASSES {
        classes.extend(
            families
                .split(' ')
                .flat_map(|family| sizes.split(' ').map(move |size| format!("db.{family}.{size}"))),
        );
    }
    if let Some(given) = params.text("DBInstanceClass") {
        classes = Vec::from_iter(class_edits(given, None).map(|_| given.to_owned()));
    }
    let describe = |engine: &EngineVersion, version: &str, class: &String| {
        let bytes = Size::of_class(class).map_or(0, |size| size.memory_bytes);
        let has_room = |name| {
            resources
                .get(name)
                .is_none_or(|has: &Resources| !has.is_strict || has.memory_bytes >= bytes)
        };
        let able = hosts
            .iter()
            .map(|status| &status.host)
            .filter(|host| host.engines.contains(engine) && has_room(&host.name));
        let zones: BTreeSet<_> = able.flat_map(|host| &host.zones).collect();
        (!zones.is_empty()).then(|| {
            json!({
                "Engine": engines::name(engine),
                "EngineVersion": version,
                "DBInstanceClass": class,
                "AvailabilityZones": Value::from_iter(zones.iter().map(|zone| json!({ "Name": zone }))),
                "StorageType": "aurora",
                "SupportedEngineModes": ["provisioned"],
                "SupportedNetworkTypes": ["IPV4"],
                "SupportsClusters": true,
                "SupportsGlobalDatabases": true,
                "SupportsPerformanceInsights": true,
                "SupportsStorageEncryption": state.is_encrypted,
                "Vpc": true,
            })
        })
    };
    let chosen = chosen(state, params, &installed);
    ORDERABLE.page(
        params,
        chosen.iter().flat_map(|(engine, version)| {
            classes.iter().filter_map(|class| describe(engine, version, class))
        }),
    )
}
