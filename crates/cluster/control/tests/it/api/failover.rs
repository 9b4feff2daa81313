//! What the answers to heartbeats say when the writer changes.

use super::*;

#[test]
fn a_replica_is_told_to_take_over_while_its_heartbeat_waits() {
    let dir = tempfile::tempdir().expect("a directory");
    let (_control, client) = start(dir.path());
    let _nodes = six_nodes(&client);
    let volume = open(&client, &create(&client).expect("created"));
    client.heartbeat(&beat(&volume, "ready")).expect("heard");
    let replica = |wait_ms| InstanceHeartbeat {
        epoch: volume.epoch,
        state: "ready".to_owned(),
        endpoint: "127.0.0.1:5433".to_owned(),
        replay_lsn: Some("0/16B3748".parse().expect("valid")),
        wait_ms,
        ..InstanceHeartbeat::first("replica-1".to_owned(), InstanceRole::Replica, volume.id)
    };
    let quiet = client.heartbeat(&replica(0)).expect("heard");
    assert_eq!(
        (quiet.order, quiet.writer.map(|w| w.endpoint)),
        (None, Some("127.0.0.1:5432".into()))
    );

    // An operator's wish goes by way of the writer.
    let wish = SwitchOver { target: Some("replica-1".to_owned()) };
    let begun = client.switch_over(volume.id, &wish).expect("begun");
    assert_eq!((begun.from.as_str(), begun.to.as_str()), ("writer", "replica-1"));
    wait_until("the writer is told to retire", || {
        client.heartbeat(&replica(0)).expect("heard");
        let answer = client.heartbeat(&beat(&volume, "ready")).expect("heard");
        answer.order == Some(Order::Retire { epoch: volume.epoch })
    });
    let asked = client.clone();
    let (waiting, epoch) = (replica(5_000), volume.epoch);
    let told = std::thread::spawn(move || {
        loop {
            let answer = asked.heartbeat(&waiting).expect("heard");
            if answer.order.is_some() {
                return answer;
            }
        }
    });
    client.heartbeat(&beat(&volume, "retired")).expect("heard");
    assert_eq!(told.join().expect("told").order, Some(Order::TakeOver { epoch }));
    let wish = OpenVolume { instance: "replica-1".to_owned(), expected_epoch: Some(epoch) };
    assert_eq!(client.open_volume(volume.id, &wish).expect("its own").epoch, epoch + 1);
    let late = client.open_volume(volume.id, &wish).expect_err("somebody was first");
    assert_eq!(late.code(), Some(ProblemCode::Changed));
    wait_until("the order is over", || {
        client.heartbeat(&replica(0)).expect("heard").order.is_none()
    });
}

#[test]
fn a_starting_replica_hears_of_no_writer_while_that_is_down() {
    let dir = tempfile::tempdir().expect("a directory");
    let (_control, client) = start(dir.path());
    let _nodes = six_nodes(&client);
    let volume = open(&client, &create(&client).expect("created"));
    let replica = InstanceHeartbeat {
        epoch: volume.epoch,
        state: "starting".to_owned(),
        endpoint: "127.0.0.1:5433".to_owned(),
        ..InstanceHeartbeat::first("replica-1".to_owned(), InstanceRole::Replica, volume.id)
    };
    for (state, is_named) in [("ready", true), ("hung", false), ("ready", true)] {
        wait_until(&format!("the replica learns of a writer that is {state}"), || {
            client.heartbeat(&beat(&volume, state)).expect("heard");
            client.heartbeat(&replica).expect("heard").writer.is_some() == is_named
        });
    }
}
