//! Mistyped and oversized requests, sent as `curl` would send them.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use control::{Control, ControlConfig, LinkNodes};
use serde_json::{Value, json};

/// Status and body of the reply to a POST with these further headers and this body.
fn exchange(address: SocketAddr, path: &str, headers: &str, body: &str) -> (u16, Value) {
    let mut stream = TcpStream::connect(address).expect("it listens");
    let head = "HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Type: application/json";
    let request = format!("POST {path} {head}\r\n{headers}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).expect("the whole request is read");
    let mut reply = String::new();
    stream.read_to_string(&mut reply).expect("a reply");
    assert!(reply.len() < 4000, "a reply of {} bytes", reply.len());
    let (head, body) = reply.split_once("\r\n\r\n").expect("a head and a body");
    (head[9..12].parse().expect("a status"), serde_json::from_str(body).expect(body))
}

#[test]
fn unknown_fields_get_a_warning_large_bodies_413_and_errors_stay_short() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = ControlConfig {
        dir: dir.path().to_owned(),
        etcd: None,
        listen: "127.0.0.1:0".to_owned(),
        advertise: None,
        replace_after: control::REPLACE_AFTER_DEFAULT,
        replace_slow_after: control::REPLACE_SLOW_AFTER_DEFAULT,
    };
    let control = Control::start(&config, Arc::new(LinkNodes), None).expect("started");
    let address = control.address();
    registry::Client::new(&format!("http://{address}/")).topology().expect("it is the leader");
    let post = |path: &str, body: Value| {
        let body = body.to_string();
        exchange(address, path, &format!("Content-Length: {}", body.len()), &body)
    };

    let incarnation = "0".repeat(31) + "1";
    let mut node = json!({
        "name": "a1", "az": "us-east-1a", "address": "127.0.0.1:1", "incarnation": incarnation,
        "cluster": null, "pid": 1
    });
    let (status, reply) = post("/nodes", node.clone());
    assert_eq!((status, reply.get("warnings")), (200, None), "{reply}");
    node["htpp"] = json!("127.0.0.1:2");
    let (status, reply) = post("/nodes", node);
    assert!(status == 200 && reply["warnings"].to_string().contains("`htpp`"), "{reply}");
    // This body has flattened fields, and the request fails for lack of nodes.
    let (_, reply) = post("/volumes", json!({"name": "v", "engine": "postgresql", "limit": 1}));
    let [warning] = &reply["warnings"].as_array().expect("warnings")[..] else { panic!("{reply}") };
    assert!(
        warning
            .as_str()
            .is_some_and(|text| text.contains("`limit`") && text.contains("limit_bytes"))
    );

    let long = "x".repeat(1 << 20);
    assert_eq!(post("/volumes", json!({ "name": long })).0, 400);
    assert_eq!(post("/volumes", json!({"name": "v", "limit_bytes": long})).0, 400);
    assert!(post("/volumes", json!({"name": "v", &long: 1})).1["warnings"].is_array());

    let huge = long.repeat(8);
    let chunked = format!("{:x}\r\n{huge}\r\n0\r\n\r\n", huge.len());
    for (status, reply) in [
        post("/volumes", json!({ "name": huge })),
        exchange(address, "/volumes", "Transfer-Encoding: chunked", &chunked),
        exchange(address, "/volumes", "Expect: 100-continue\r\nContent-Length: 3000000", ""),
    ] {
        assert_eq!((status, &reply["code"]), (413, &json!("invalid")), "{reply}");
    }
}
