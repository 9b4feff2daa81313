//! What each command needs of its caller, and how it gets into the audit trail. A test fails on a command that is missing
//! here, and an option that is missing is refused.

use registry::scope::Level::{self, Administer, Operate, Read};

/// Who may have a control host run a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Needs {
    /// A scope of this level that has every cluster which the command names.
    Level(Level),
    Administrator,
    /// Nobody: it runs only where it is given, with what the identity there may do.
    Local,
}

/// How a command says which clusters it is about.
#[derive(Clone, Copy, Debug)]
pub(super) enum Clusters {
    /// The values of these arguments, or `main` if none is given. The audit trail files the command under the first.
    Named(&'static [&'static str]),
    /// The same, but without a name it is about all of them.
    NamedOrAll(&'static [&'static str]),
    /// It leaves out what the scope does not have.
    Filtered,
}

/// How what a command changes gets into the audit trail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Audit {
    /// It changes no installation.
    Nothing,
    /// The control store has the whole change, and its entry is written there with it.
    InStore,
    /// It changes something of which the control store may not show all, so its start and its result are recorded.
    Recorded,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    pub needs: Needs,
    pub clusters: Clusters,
    /// The other arguments that a limited caller may give, by their ids.
    pub allowed: &'static [&'static str],
    /// Whether it reads or writes the backup.
    pub uses_bucket: bool,
    /// Whether it needs an answer from an instance's daemon, whose port is open only to the hosts.
    pub asks_instance: bool,
    pub audit: Audit,
}

/// The same for every command. Those that select the installation are ignored on a host.
pub(super) const ALWAYS_ALLOWED: [&str; 4] = ["json", "no_wait", "control", "tls"];
/// These need the highest level, whatever the command.
pub(super) const FOR_ADMINISTRATION: [&str; 1] = ["set"];

const SELECTED: Clusters = Clusters::Named(&["cluster_name", "volume"]);
const SELECTED_OR_ALL: Clusters = Clusters::NamedOrAll(&["cluster_name", "volume"]);
const NAME: Clusters = Clusters::Named(&["name"]);
const VOLUME: Clusters = Clusters::Named(&["volume"]);
const ALL: Clusters = Clusters::NamedOrAll(&[]);
const SETTINGS: &[&str] = &[
    "user",
    "password_file",
    "set",
    "class",
    "auto_pause",
    "write_forwarding",
    "backup_retention",
    "pooler",
    "pooler_connections",
    "declare",
    "instances",
    "engine",
    "engine_version",
    "port",
    "database",
    "locale",
    "encoding",
    "icu_locale",
    "existing_volume",
    "unset",
    "no_auto_pause",
    "drop_unreadable",
];
const MOMENT: &[&str] = &["to_time", "to_lsn", "snapshot", "lazy", "eager", "undo", "check"];

const LOCAL: Entry = Entry {
    needs: Needs::Local,
    clusters: ALL,
    allowed: &[],
    uses_bucket: false,
    asks_instance: false,
    audit: Audit::Nothing,
};

const fn limited(level: Level, clusters: Clusters, allowed: &'static [&'static str]) -> Entry {
    Entry { needs: Needs::Level(level), clusters, allowed, ..LOCAL }
}

impl Entry {
    const fn with_bucket(self) -> Entry {
        Entry { uses_bucket: true, ..self }
    }

    const fn in_store(self) -> Entry {
        Entry { audit: Audit::InStore, ..self }
    }

    const fn recorded(self) -> Entry {
        Entry { audit: Audit::Recorded, ..self }
    }
}

/// `None` for a command that nobody has thought about, which is then local.
pub(super) fn entry(command: &str) -> Option<Entry> {
    let of_administrator = Entry { needs: Needs::Administrator, ..LOCAL }.with_bucket();
    Some(match command {
        "status" => limited(Read, SELECTED, &["detail", "groups"]),
        "replica list" => limited(Read, SELECTED, &[]),
        "insight" => {
            Entry { asks_instance: true, ..limited(Read, SELECTED, &["instance", "since"]) }
        }
        "settings show" => limited(Read, VOLUME, &["names"]),
        "cluster list" => limited(Read, Clusters::Filtered, &[]),
        "audit" => {
            limited(Read, Clusters::Filtered, &["text", "about", "who", "since", "until", "limit"])
        }
        "cluster show" | "volume show" => limited(Read, NAME, &["groups"]),
        "operation list" => limited(Read, Clusters::NamedOrAll(&["name"]), &[]),
        "volume list" | "blue-green list" | "cluster hosts" => limited(Read, ALL, &[]),
        "snapshot list" | "backup status" => limited(Read, SELECTED_OR_ALL, &[]).with_bucket(),

        "cluster start" | "cluster stop" | "cluster reboot" | "cluster remove-instance" => {
            limited(Operate, NAME, &["part"]).in_store()
        }
        "cluster add-instance" => {
            limited(Operate, NAME, &["instance", "az", "tier", "class", "set"]).in_store()
        }
        "failover" => limited(Operate, SELECTED, &["target", "force"]).recorded(),
        "snapshot create" => limited(Operate, VOLUME, &["name"]).with_bucket().recorded(),

        "cluster create" | "cluster modify" => limited(Administer, NAME, SETTINGS).in_store(),
        "cluster modify-instance" => {
            limited(Administer, NAME, &["part", "set", "unset", "class"]).in_store()
        }
        "cluster set-endpoint" | "cluster remove-endpoint" => {
            limited(Administer, NAME, &["part", "members", "exclude", "replicas_only"]).in_store()
        }
        "cluster delete" => limited(Administer, NAME, &["keep_volume", "delete_backup", "yes"])
            .with_bucket()
            .recorded(),
        "snapshot delete" => limited(Administer, VOLUME, &["name"]).with_bucket().recorded(),
        "restore" => limited(Administer, Clusters::Named(&["volume", "name"]), MOMENT)
            .with_bucket()
            .recorded(),
        "volume rewind" => limited(Administer, NAME, MOMENT).with_bucket().recorded(),
        "volume clone" => limited(Administer, Clusters::Named(&["source", "new"]), &[]).recorded(),
        "volume delete" => limited(Administer, NAME, &["force"]).in_store(),

        "backup verify" | "key status" => of_administrator,
        "backup delete" | "backup restart" | "backup retention" | "restore-all" => {
            of_administrator.recorded()
        }

        "backup enable"
        | "blue-green create"
        | "blue-green delete"
        | "blue-green switch-back"
        | "blue-green switchover"
        | "cert issue"
        | "cert mode"
        | "cert renew"
        | "cert revoke"
        | "cert rotate-ca"
        | "dns enable"
        | "dns rotate-ca"
        | "export"
        | "host add-disk"
        | "host drain"
        | "host remove"
        | "host remove-disk"
        | "host replace-disk"
        | "host set-address"
        | "host undrain"
        | "import"
        | "key enable"
        | "key retire"
        | "key rewrap"
        | "key rotate"
        | "operation cancel"
        | "operation resume"
        | "settings reset"
        | "upgrade"
        | "volume activate"
        | "volume allow-writes"
        | "volume salvage"
        | "volume upgrade" => LOCAL.recorded(),

        "access grant"
        | "access revoke"
        | "access-key create"
        | "access-key delete"
        | "control recover"
        | "dev serve"
        | "global add-region"
        | "global create"
        | "global failover"
        | "global remove-region"
        | "global rpo-limit"
        | "global switchover"
        | "host invite"
        | "host start-instances"
        | "host stop-instances"
        | "init"
        | "join"
        | "node balance"
        | "node drain"
        | "node replace"
        | "replica add"
        | "replica remove"
        | "rules set"
        | "volume create"
        | "volume limit" => LOCAL.in_store(),

        // These only read, or make a file that no installation uses yet.
        "access list" | "access-key list" | "blue-green show" | "cert init" | "cert list"
        | "completions" | "dev env" | "dns ca" | "doctor" | "global status" | "host list"
        | "key init" | "man" | "node list" | "node wait" | "rules show" | "segment verify"
        | "verify-redo" | "verify-volume" | "volume files" => LOCAL,
        // These are services, or start and stop them, or act on a development cluster's processes.
        "agent" | "api" | "compute" | "control" | "dev kill" | "dev start" | "dev up"
        | "dev wipe" | "dns" | "host run" | "node" | "pod" | "router" | "services run"
        | "services stop" => LOCAL,
        // These are part of another command, which is recorded.
        "host command" | "host task" => LOCAL,
        _ => return None,
    })
}

pub(super) fn entry_or_local(command: &str) -> Entry {
    entry(command).unwrap_or(LOCAL)
}
