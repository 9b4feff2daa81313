//! What clusters, instances and endpoints have beyond the fields of the released structs.
//!
//! Each line is a field and its conversion: the annotation that it is stored in, and how the value is written. Those
//! names and formats are released, and never change.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use types::VolumeId;

use super::ParametersFailure;
use super::annotations::{
    Codec, CommonEdits, CommonOptions, KeptEdits, KeptText, TextEdits, Unreadable, apply_text,
    edit_fields, fields, flag, json, list, number, options, plain,
};
use crate::blueprint::FormerAddress;
use crate::declarations::{Declaration, Outcome};
use crate::pooling::{Pooler, Usage, Warnings};
use crate::sizes::Size;
use crate::start_failures::FailedPlaces;
use crate::{Domain, Parameters};

/// The names of annotations that released constants repeat, or that something depends on while they are unreadable.
pub mod keys {
    pub const BACKTRACK_WINDOW: &str = "backtrack-window-seconds";
    pub const BACKUP_RETENTION: &str = "backup-retention-seconds";
    pub const CLOSED: &str = "sixfold.closed";
    pub const DELETION_PROTECTION: &str = "deletion-protection";
    pub const DECLARATION: &str = "sixfold.declaration";
    pub const ENCODING: &str = "sixfold.encoding";
    pub const ICU_LOCALE: &str = "sixfold.icu_locale";
    pub const INHERITED_MASTER: &str = "master-user";
    pub const LOCALE: &str = "sixfold.locale";
    pub const NAMESPACE: &str = "sixfold.kubernetes.namespace";
    pub const OPERATION: &str = "operation";
    pub const POOLED: &str = "sixfold.pooled";
    pub const POOLER: &str = "sixfold.pooler";
    pub const REPLACED: &str = "sixfold.replaced";
    pub const SIZE: &str = "sixfold.instance_size";
}

const fn size(name: &'static str) -> Codec<Option<Size>> {
    Codec {
        name,
        decode: |text| Size::decode(text).map(Some),
        encode: |size| size.map(Size::encode),
    }
}

/// What a cluster's parameter group set. It repeats the group and the revision, because a server of 0.2.0 changes those in
/// the record and leaves this as it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupValues {
    pub group: String,
    pub revision: u64,
    pub values: Parameters,
}

options! {
    /// The options of a cluster.
    ClusterOptions, ClusterEdits {
        /// The zones that its instances may be in. Without it, any.
        zones: Option<Vec<String>> = list("sixfold.zones"),
        /// The operating system user id of its instances. Without it, they run as their agent's `--user`.
        user_id: Option<u64> = plain("sixfold.user_id"),
        /// The locale that its databases are created with.
        locale: Option<String> = plain(keys::LOCALE),
        encoding: Option<String> = plain(keys::ENCODING),
        icu_locale: Option<String> = plain(keys::ICU_LOCALE),
        deletion_protection: bool = flag(keys::DELETION_PROTECTION),
        /// In a copy or a secondary, the master user that came with the data.
        inherited_master: Option<String> = plain(keys::INHERITED_MASTER),
        /// That user's database.
        inherited_database: Option<String> = plain("database"),
        /// Its own backup retention, in seconds.
        backup_retention: Option<u64> = plain(keys::BACKUP_RETENTION),
        /// How far back it can be backtracked, in seconds.
        backtrack_window: Option<u64> = plain(keys::BACKTRACK_WINDOW),
        /// Its unfinished operation. The control plane only stores it; `admin::records::operations` has the type.
        operation: Option<Value> = json(keys::OPERATION),
        /// Whether that operation, a deletion, includes the backup. Release 0.3.0 looks for this here.
        deletes_backup: bool = flag("delete-automated-backups"),
        /// Why the operation that was to create it has failed.
        failure: Option<String> = plain("failure"),
        /// With it, the control plane gives the cluster pooled endpoints.
        pooler: Option<Pooler> = json(keys::POOLER),
        /// Its roles, databases and authentication rules.
        declaration: Option<Declaration> = json(keys::DECLARATION),
        /// While it is a secondary, the control plane keeps its authentication rules the same as the primary region's.
        follows_rules: bool = flag("sixfold.follows_rules"),
        /// The name of the cluster that this one is the green copy of.
        green_of: Option<String> = plain("sixfold.green_of"),
        /// In an old blue that is the green copy of its successor: the position in the successor's WAL at which that took over.
        follows_from: Option<u64> = plain("sixfold.follows_from"),
        /// A switchover has replaced it. Its volume's record says so too.
        is_replaced: bool = flag(keys::REPLACED),
        /// Its endpoints admit no client yet.
        closed: bool = flag(keys::CLOSED),
        /// The id of the cluster that its endpoints were created for, if a switchover has moved them.
        endpoints_id: Option<u64> = plain("sixfold.endpoints_id"),
        /// The addresses that its endpoints have had and no longer listen on.
        former_addresses: Option<Vec<FormerAddress>> = json("sixfold.former_addresses"),
        /// In a cluster that was restored with its installation: the port that each endpoint had, and is to get again.
        endpoint_ports: Option<BTreeMap<String, u16>> = json("sixfold.endpoint_ports"),
        group_values: Option<GroupValues> = json("parameter-group-values"),

        /// Only in a status: the installation's domain.
        domain: Option<Domain> = plain("dns-domain"),
        /// Only in a status: the installation's namespace on Kubernetes.
        namespace: Option<String> = plain(keys::NAMESPACE),

        /// The `NAMESPACE/NAME` of the Kubernetes resource that owns it.
        owner: Option<String> = plain("sixfold.kubernetes.owner"),
        /// That resource's uid. A later resource of the same name has to adopt the cluster first.
        owner_uid: Option<String> = plain("sixfold.kubernetes.uid"),
        /// Where that resource took the data from.
        origin: Option<String> = plain("sixfold.kubernetes.origin"),
        /// A hash that changes with the password that the operator has given it.
        login: Option<String> = plain("sixfold.kubernetes.login"),
        /// The step of a major upgrade that the operator has last begun, with the resource's generation.
        upgrade_attempt: Option<String> = plain("sixfold.kubernetes.upgrade"),

        /// A `BackupRetentionPeriod` that is only shown: zero, or one that 0.2.0 took while it kept the installation's.
        retention_days: Option<u64> = plain("backup-retention-days"),
        /// The range of `db.serverless`, in Aurora's capacity units.
        capacity_min: Option<f64> = number("capacity-min"),
        capacity_max: Option<f64> = number("capacity-max"),
        /// The `EngineVersion` that was asked for, such as a minor version.
        engine_version: Option<String> = plain("engine-version"),
        subnet_group: Option<String> = plain("subnet-group"),
        /// In a clone, the id of the cluster that its line of clones began with.
        clone_group: Option<u64> = plain("clone-group"),
    }
}

options! {
    /// The options of an instance.
    InstanceOptions, InstanceEdits {
        /// The name of its class. By itself it is a label, as in release 0.2.0.
        class: Option<String> = plain("class"),
        /// The size of its class.
        wanted_size: Option<Size> = size("sixfold.wanted_size"),
        /// The size that the control plane has given it.
        size: Option<Size> = size(keys::SIZE),
        /// From where and why the control plane last moved it, to follow its name in a sentence.
        last_move: Option<String> = plain("sixfold.last_move"),
        /// Where it has failed to start since it was last ready.
        failed_places: Option<FailedPlaces> = json("sixfold.failed_places"),
        /// A second name that requests may use for it.
        alias: Option<String> = plain("sixfold.alias"),
        /// In a green cluster, the blue instance whose name it gets at the switchover.
        twin: Option<String> = plain("sixfold.twin"),

        /// Only in a status: its agent has been told to leave it down.
        held: bool = flag("sixfold.held"),
        /// Only in a status: it may be running, and its agent has not confirmed the cluster's last request.
        awaits_agent: bool = flag("sixfold.awaits_agent"),
        /// Only in a status: which of its parameters are neither in force nor waiting for a reboot.
        parameters_failure: Option<ParametersFailure> = json("sixfold.parameters_failure"),
        /// Only in a status: how far it follows its cluster's declaration.
        declaration_outcome: Option<Outcome> = json("sixfold.declaration_outcome"),
        /// Only in a status: the earlier class, which it runs with until its next reboot.
        running_class: Option<String> = plain("sixfold.running_class"),
    }
}

options! {
    /// The options of an endpoint.
    EndpointOptions, EndpointEdits {
        pooled: bool = flag(keys::POOLED),

        /// Only in a status: no router has reported lately that it listens for it.
        is_closed: bool = flag("sixfold.closed"),
        /// Only in a status: the connections of its pools.
        pool_usage: Option<Usage> = json("sixfold.pool_usage"),
        /// Only in a status: why its pools refuse clients, if they do.
        pool_warnings: Option<Warnings> = json("sixfold.pool_warnings"),
        /// Only in a status: a router has a pool for it that is not confined to the replicas.
        pool_may_reach_writer: bool = flag("sixfold.pool_may_reach_writer"),
    }
}

/// Each name ends with a comma, as in the copies that agents have stored.
const FORMULAS: Codec<Option<Vec<String>>> = Codec {
    encode: |names| Some(names.as_ref()?.iter().flat_map(|name| [name, ","]).collect()),
    ..list("sixfold.formulas")
};

fields! {
    /// What an agent's copy of an instance has from the instance's cluster.
    InheritedOptions () {
        /// Missing in a copy that an early release has stored.
        cluster_id: Option<u64> = plain("sixfold.cluster_id"),
        /// The cluster's volume, while that is green.
        green_volume: Option<VolumeId> = plain("sixfold.green_volume"),
        /// The parameters that it is to get only at its next start.
        deferred_names: Option<Vec<String>> = list("sixfold.deferred"),
        /// The names of its parameters that are formulas.
        formulas: Option<Vec<String>> = FORMULAS,
        locale: Option<String> = plain(keys::LOCALE),
        encoding: Option<String> = plain(keys::ENCODING),
        icu_locale: Option<String> = plain(keys::ICU_LOCALE),
        user_id: Option<u64> = plain("sixfold.user_id"),
        declaration: Option<Declaration> = json(keys::DECLARATION),
    }
}

impl InheritedOptions {
    /// Splits the annotations of an agent's copy.
    pub(super) fn split(all: Parameters) -> (InheritedOptions, InstanceOptions) {
        let (mut inherited, mut kept) = (InheritedOptions::default(), KeptText::new(all));
        inherited.read_fields(&mut kept);
        (inherited, InstanceOptions::from_text(kept.into_unknown()))
    }

    pub(super) fn join(&self, own: &InstanceOptions) -> Parameters {
        let mut all = own.to_text();
        self.write_fields(&KeptText::default(), &mut all);
        all
    }
}
