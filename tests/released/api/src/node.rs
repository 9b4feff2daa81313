//! The released public items of `node`.

use node::{Node as _, NodeConfig as _, SCRUB_INTERVAL_DEFAULT as _, Stopper as _, run as _};

fields!(node::NodeConfig: name az listen advertise control data_dir http_listen az_latency
    reader_threads hold_background scrub_interval store);

members!(node::Node: start address http_address stopper wait stop);
members!(node::NodeConfig: new);
members!(node::Stopper: stop);
