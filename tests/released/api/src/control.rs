//! The released public items of `control`.

use control::meta::MetaError::{Away as _, Refused as _};
use control::meta::conformance::check as _;
use control::meta::embedded::Embedded as _;
use control::meta::etcd::Etcd as _;
use control::meta::{
    Compare as _, Lease as _, MetaError as _, MetaStore as _, Record as _, Snapshot as _,
    Write as _, conformance as _, embedded as _, etcd as _,
};
use control::scale::Scale as _;
use control::{
    Caretaker as _, Control as _, ControlConfig as _, Desk as _, EtcdConfig as _, LinkNodes as _,
    Nodes as _, REPLACE_AFTER_DEFAULT as _, REPLACE_SLOW_AFTER_DEFAULT as _, meta as _, run as _,
    scale as _,
};

fields!(control::ControlConfig: dir etcd listen advertise replace_after replace_slow_after);
fields!(control::EtcdConfig: members prefix);
fields!(control::meta::Compare: path revision);
fields!(control::meta::Record: value revision);
fields!(control::meta::Snapshot: revision records);
fields!(control::meta::Write: path value lease);

members!(control::Control: start address);
members!(control::meta::Compare: absent written);
members!(control::meta::Write: put remove leased);
members!(control::meta::embedded::Embedded: open);
members!(control::meta::etcd::Etcd: new);
members!(control::scale::Scale: new nodes plan segments volume save open change);
