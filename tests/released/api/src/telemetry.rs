//! The released public items of `telemetry`.

use telemetry::{
    HttpServer as _, Metrics as _, init_logging as _, raise_open_files as _, serve_http as _,
    stop_on_panic as _,
};

members!(telemetry::HttpServer: address);
members!(telemetry::Metrics: new counter gauge seconds render);
