//! Buckets as they are in use: slow and failing, locked and versioned, with lifecycle rules, and with credentials that
//! are restricted or expire. The policy and the rule that they use are the manual's.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use backup::Bucket as _;
use backup::bucket::{Hazards, S3Settings, Store};
use bytes::Bytes;
use serde_json::{Value, json};
use tests::cluster::minio::{BUCKET, Minio};
use tests::cluster::{PATIENCE, sixfold_binary};
use tests::faults::s3_proxy::{Faults, Outage};

use crate::backup::assert_refused;

const MANUAL: &str = include_str!("../../../docs/operate/buckets.md");
const URL: &str = "s3://backups/prod";
const CONTENT: Bytes = Bytes::from_static(b"content");

type Variables = Vec<(String, String)>;

fn start() -> Result<Option<Minio>> {
    (tests::installed::minio() && tests::installed::python_clients()).then(Minio::start).transpose()
}

/// The manual's JSON example that has this field.
fn example(field: &str) -> Result<Value> {
    let blocks = MANUAL.split("```json").skip(1).filter_map(|rest| rest.split("```").next());
    let mut examples = blocks.filter_map(|block| serde_json::from_str::<Value>(block).ok());
    examples.find(|example| example.get(field).is_some()).context("an example in the manual")
}

/// MinIO's address with these credentials instead of the administrator's.
fn with_credentials(minio: &Minio, credentials: &[(&str, &str)]) -> Variables {
    let mut variables = minio.environment();
    variables.retain(|(name, _)| !name.contains("ACCESS_KEY"));
    variables.extend(credentials.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())));
    variables
}

/// The key's id, the secret and the token of a session that may do only what `policy` allows.
fn session(minio: &Minio, policy: &Value) -> Result<[String; 3]> {
    let role = json!({
        "RoleArn": "arn:aws:iam::000000000000:role/backup", "RoleSessionName": "test", "Policy": policy.to_string()
    });
    let credentials = minio.call("sts", "assume_role", &role)?["Credentials"].take();
    let field = |name| credentials[name].as_str().unwrap_or_default().to_owned();
    Ok(["AccessKeyId", "SecretAccessKey", "SessionToken"].map(field))
}

fn in_session(minio: &Minio, [id, secret, token]: &[String; 3]) -> Variables {
    with_credentials(
        minio,
        &[
            ("AWS_ACCESS_KEY_ID", id),
            ("AWS_SECRET_ACCESS_KEY", secret),
            ("AWS_SESSION_TOKEN", token),
        ],
    )
}

fn open(url: &str, variables: &Variables) -> Result<Store> {
    let text: String = variables.iter().map(|(name, value)| format!("{name}={value}\n")).collect();
    let settings = S3Settings::parse(&text).map_err(anyhow::Error::msg)?;
    Store::open_with(&url.parse().map_err(anyhow::Error::msg)?, &settings)
}

fn set_rules(minio: &Minio, rules: &Value) -> Result<()> {
    let arguments = json!({"Bucket": BUCKET, "LifecycleConfiguration": rules});
    minio.call("s3", "put_bucket_lifecycle_configuration", &arguments).map(drop)
}

fn expiry() -> Value {
    let rule = json!({
        "ID": "monthly", "Status": "Enabled", "Filter": {"Prefix": "prod/volumes/"}, "Expiration": {"Days": 30}
    });
    json!({"Rules": [rule]})
}

/// Replaces the empty bucket by one with versions and Object Lock.
fn lock(minio: &Minio) -> Result<()> {
    minio.call("s3", "delete_bucket", &json!({"Bucket": BUCKET}))?;
    minio.call(
        "s3",
        "create_bucket",
        &json!({"Bucket": BUCKET, "ObjectLockEnabledForBucket": true}),
    )?;
    let rule = json!({"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}});
    let configuration = json!({"ObjectLockEnabled": "Enabled", "Rule": rule});
    let arguments = json!({"Bucket": BUCKET, "ObjectLockConfiguration": configuration});
    minio.call("s3", "put_object_lock_configuration", &arguments).map(drop)
}

fn sixfold(dir: &Path, variables: &Variables, words: &str) -> Result<Output> {
    let mut command = Command::new(sixfold_binary());
    command.args(words.split(' ')).arg("--dir").arg(dir).envs(variables.iter().cloned());
    Ok(command.output()?)
}

fn wait_until(what: &str, mut condition: impl FnMut() -> Result<bool>) -> Result<()> {
    let begun = Instant::now();
    while !condition()? {
        ensure!(begun.elapsed() < PATIENCE, "waited in vain until {what}");
        std::thread::sleep(Duration::from_millis(200));
    }
    Ok(())
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(outcome: Result<T>, cause: &str) {
    let said = format!("{:#}", outcome.expect_err(cause));
    assert!(said.contains(cause) && !said.contains(['<', '\n']), "expected `{cause}` in: {said}");
}

#[test]
fn the_manuals_policy_suffices_a_failing_bucket_is_outlasted_and_expiry_is_refused() -> Result<()> {
    let Some(minio) = start()? else { return Ok(()) };
    let variables = in_session(&minio, &session(&minio, &example("Statement")?)?);
    let (store, proxy) = (open(URL, &variables)?, minio.proxy());

    proxy.set_faults(Faults { requires_checksum: true, ..Faults::default() });
    proxy.hang_next_puts(1);
    store.put("a/1", CONTENT)?;
    store.put("a/2", CONTENT)?;
    let counts = proxy.take_counts();
    assert_eq!((counts.hung, counts.refused), (1, 1));
    for outage in [Outage::Unavailable, Outage::Closed] {
        proxy.set_outage(Some(outage));
        std::thread::scope(|scope| {
            let listing = scope.spawn(|| store.list("a"));
            let waited = wait_until("it is repeated", || Ok(proxy.counts().refused >= 3));
            proxy.set_outage(None);
            assert_eq!(listing.join().expect("no panic")?, ["1", "2"]);
            waited
        })?;
        proxy.take_counts();
    }
    assert_eq!(store.get_range("a/1", 4..9)?, Some(CONTENT.slice(4..)));
    assert_eq!(store.get_range("a/1", 7..9)?, Some(Bytes::new()));
    store.delete("a/1")?;
    assert_eq!(store.get("a/1")?, None);
    assert_fails(open("s3://backups/other", &variables)?.put("a", CONTENT), "lack permission");
    assert_fails(open("s3://absent", &minio.environment())?.get("a"), "bucket does not exist");

    let warnings = Hazards::check(&store)?;
    assert!(matches!(&warnings[..], [only] if only.contains("AWS_SESSION_TOKEN")), "{warnings:?}");
    set_rules(&minio, &expiry())?;
    let dir = tempfile::tempdir()?;
    // There is nothing to restore, so it ends even if it accepts the location.
    let up = format!("dev up --backup {URL} --restore-from {URL}/none");
    let refused = sixfold(dir.path(), &variables, &up)?;
    assert_refused(refused, "rule `monthly` deletes objects after 30 days");
    Hazards::check(&open("s3://backups/prod-2", &minio.environment())?).map(drop)
}

mod full {
    use tests::cluster::{connect_to, free_port_pair};
    use tests::hard::value;
    use tests::{Cluster, Options};

    use super::*;

    #[test]
    fn headers_show_expiry_and_versions_to_credentials_that_cannot_read_the_rules() -> Result<()> {
        let Some(minio) = start()? else { return Ok(()) };
        lock(&minio)?;
        let policy =
            example("Statement")?.to_string().replace("GetLifecycleConfiguration", "ListBucket");
        let limited = in_session(&minio, &session(&minio, &serde_json::from_str(&policy)?)?);
        let check = |variables: &Variables| {
            Hazards::check(&open(URL, variables)?).map(|all| all.join("\n"))
        };
        assert!(check(&minio.environment())?.contains("keeps versions"));
        set_rules(&minio, &example("Rules")?)?;
        assert_eq!(check(&minio.environment())?, "");
        assert!(check(&limited)?.contains("allow s3:GetLifecycleConfiguration"));
        set_rules(&minio, &expiry())?;
        assert_fails(check(&limited), "rule-id=\"monthly\"");
        Ok(())
    }

    #[test]
    fn credentials_are_renewed_from_a_file_and_for_a_web_identity() -> Result<()> {
        let Some(minio) = start()? else { return Ok(()) };
        let [id, secret, token] = session(&minio, &example("Statement")?)?;
        let file = tempfile::NamedTempFile::new()?;
        let path = file.path().to_str().context("UTF-8")?;
        let profile = [("AWS_SHARED_CREDENTIALS_FILE", path), ("AWS_PROFILE", "backup")];
        let store = open(URL, &with_credentials(&minio, &profile))?;
        assert_fails(store.put("a", CONTENT), "profile backup has no aws_access_key_id");
        let keys = format!("[backup]\naws_access_key_id={id}\naws_secret_access_key={secret}\n");
        std::fs::write(path, format!("{keys}aws_session_token=old"))?;
        assert_fails(store.put("a", CONTENT), "is wrong or has expired");
        std::fs::write(path, format!("{keys}aws_session_token={token}"))?;
        store.put("a", CONTENT)?;

        // An STS that takes one web token, for credentials that are due for renewal at once.
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let sts = format!("http://{}", listener.local_addr()?);
        let granted = format!(
            "<R><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>{id}</AccessKeyId>\
             <SecretAccessKey>{secret}</SecretAccessKey><SessionToken>{token}</SessionToken>\
             <Expiration>2020-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleWithWebIdentityResult></R>"
        );
        std::thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                let lines = BufReader::new(&client).lines().map_while(Result::ok);
                let head: String = lines.take_while(|line| !line.is_empty()).collect();
                let (status, body) = if head.contains("WebIdentityToken=valid") {
                    (200, granted.as_str())
                } else {
                    (400, "<R><Error><Code>ExpiredTokenException</Code></Error></R>")
                };
                let head = format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length");
                write!(client, "{head}: {}\r\n\r\n{body}", body.len()).ok();
            }
        });
        let identity = [
            ("AWS_WEB_IDENTITY_TOKEN_FILE", path),
            ("AWS_ROLE_ARN", "backup"),
            ("AWS_ENDPOINT_URL_STS", sts.as_str()),
        ];
        let store = open(URL, &with_credentials(&minio, &identity))?;
        for _ in 0..2 {
            std::fs::write(path, "valid")?;
            assert_eq!(store.get("a")?, Some(CONTENT));
            std::fs::write(path, "old")?;
            assert_fails(store.get("a"), "cannot get credentials");
        }
        Ok(())
    }

    #[test]
    fn a_locked_bucket_on_a_bad_day_keeps_several_retention_periods_until_a_rule_endangers_it()
    -> Result<()> {
        const RETENTION: Duration = Duration::from_secs(60);
        let Some(minio) = start()? else { return Ok(()) };
        lock(&minio)?;
        set_rules(&minio, &example("Rules")?)?;
        let variables = in_session(&minio, &session(&minio, &example("Statement")?)?);
        let faults = Faults { hang_one_in: Some(50), requires_checksum: true, ..Faults::ORDINARY };
        minio.proxy().set_faults(faults);
        let retention = format!("--backup-retention={}s", RETENTION.as_secs());
        let options = Options::with(&["--backup", URL, &retention]);
        let cluster = Cluster::up(Options { environment: variables.clone(), ..options })?;
        let run = |words: &str| sixfold(&cluster.data_dir(), &variables, words);
        let status = || -> Result<Value> {
            Ok(serde_json::from_slice(&run("backup status --volume=main --json")?.stdout)?)
        };
        let first = || anyhow::Ok(status()?["volumes"][0]["intervals"][0]["from_time"].clone());
        wait_until("it is restorable", || Ok(first()?.is_string()))?;
        let (began, mut client) = (first()?, cluster.connect()?);
        client
            .batch_execute("create table t as select n, 0 round from generate_series(1, 5000) n")?;

        let mut round = 0;
        for period in 0..3 {
            let begun = Instant::now();
            while begun.elapsed() < RETENTION {
                round += 1;
                client.execute("update t set round = $1", &[&round])?;
                std::thread::sleep(Duration::from_millis(500));
            }
            let time: String = value(&mut client, "select to_json(clock_timestamp()) #>> '{}'")?;
            client.batch_execute("update t set round = -1")?;
            let restored = run(&format!("restore --name=past --eager --to-time={time}"))?;
            ensure!(restored.status.success(), "period {period}: {restored:?}");
            let port = free_port_pair()?;
            cluster.sixfold(&["dev", "serve", "past", "--port", &port.to_string()])?;
            let count = format!("select count(*) from t where round = {round}");
            assert_eq!(value::<i64>(&mut connect_to(port)?, &count)?, 5000);
            cluster.sixfold(&["dev", "serve", "past", "--stop"])?;
            cluster.sixfold(&["volume", "delete", "past", "--force"])?;
        }
        let (report, counts) = (status()?, minio.proxy().counts());
        let intervals = report["volumes"][0]["intervals"].as_array().context("intervals")?;
        assert!(matches!(&intervals[..], [only] if only["from_time"] != began), "{report:#}");
        assert!(counts.hung > 0 && counts.refused > 0 && counts.delete > 0, "{counts:?}");

        minio.proxy().set_faults(Faults::default());
        let doctor = || anyhow::Ok(String::from_utf8(run("doctor")?.stdout)?);
        set_rules(&minio, &expiry())?;
        assert_refused(run("backup status")?, "rule `monthly`");
        assert_eq!(first()?, Value::Null);
        wait_until("doctor names the rule", || Ok(doctor()?.contains("`monthly`")))?;
        set_rules(&minio, &example("Rules")?)?;
        assert!(first()?.is_string());
        wait_until("doctor is content", || Ok(!doctor()?.contains("`monthly`")))
    }
}

/// The other tests reach their buckets without TLS, and whether the client has it depends on its libraries' features.
#[test]
fn an_https_endpoint_gets_a_tls_handshake() -> Result<()> {
    const HANDSHAKE: u8 = 0x16;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let settings = S3Settings::parse(&format!(
        "AWS_ACCESS_KEY_ID=test\nAWS_SECRET_ACCESS_KEY=test\nAWS_EC2_METADATA_DISABLED=true\n\
         AWS_ENDPOINT_URL=https://{}",
        listener.local_addr()?
    ));
    let store = Store::open_with(
        &URL.parse().map_err(anyhow::Error::msg)?,
        &settings.map_err(anyhow::Error::msg)?,
    )?;
    let (sender, first) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let (stream, _) = listener.accept()?;
        anyhow::Ok(sender.send(BufReader::new(stream).fill_buf()?.first().copied())?)
    });
    std::thread::spawn(move || store.put("object", CONTENT).is_ok());
    ensure!(first.recv_timeout(PATIENCE)? == Some(HANDSHAKE));
    Ok(())
}
