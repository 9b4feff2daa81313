//! What nodes can replay, across a change of leader (rule C72).

use registry::{
    Client, CreateVolume, EngineVersion, MetadataSummary, NodeHeartbeat, NodeReport, ProblemCode,
    WithEngine,
};

use crate::api::{FakeNode, start};

fn report(client: &Client, node: &FakeNode, version: &str) {
    let summary = Some(MetadataSummary::default());
    let heartbeat = NodeHeartbeat { node: node.registration(), summary, encryption: None };
    let engines = vec![EngineVersion::new("other", version)];
    client.report_node(&NodeReport::new(heartbeat, engines)).expect("registered");
}

#[test]
fn a_new_leader_knows_the_lists_before_any_heartbeat_and_refuses_by_them() {
    let dir = tempfile::tempdir().expect("a directory");
    let nodes = ["a1", "a2", "b1", "b2", "c1", "c2"].map(FakeNode::start);
    {
        let (_control, client) = start(dir.path());
        nodes.iter().for_each(|node| report(&client, node, "2"));
        report(&client, &nodes[5], "1");
    }
    let (_control, client) = start(dir.path());
    let health = client.health().expect("answered");
    let engines = |name| health.node(name).and_then(|node| node.engines.clone());
    assert_eq!(engines("a1"), Some(vec![EngineVersion::new("other", "2")]));
    assert_eq!(engines("c2"), Some(vec![EngineVersion::new("other", "1")]));

    let volume = CreateVolume { name: "main".to_owned(), group_bytes: None, limit_bytes: None };
    let request = WithEngine { volume, engine: EngineVersion::new("other", "2") };
    let refusal = client.create_volume_with_engine(&request).expect_err("c2 lacks it");
    assert_eq!(refusal.code(), Some(ProblemCode::Mismatch));
    assert!(refusal.to_string().contains("its records: c2."), "{refusal}");
}
