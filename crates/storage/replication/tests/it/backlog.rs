//! A backlog through a long partition.

use bytes::Bytes;
use replication::source::backlog::{Backlog, Limits};
use types::Lsn;

fn message(number: u64) -> Bytes {
    format!("secret row {number:0100}").into()
}

#[test]
fn memory_stays_flat_and_the_files_are_encrypted_and_go_when_confirmed() {
    let parent = tempfile::tempdir().unwrap();
    let (dir, limits) =
        (parent.path().join("held"), Limits { memory_bytes: 8 << 10, disk_bytes: 1 << 20 });
    let mut backlog = Backlog::new(dir.clone(), Lsn(5), limits);
    for number in 1..=2000 {
        backlog.push((Lsn(10 * number), message(number))).unwrap();
        assert!(backlog.bytes().0 <= limits.memory_bytes);
    }
    for file in std::fs::read_dir(&dir).unwrap() {
        let content = std::fs::read(file.unwrap().path()).unwrap();
        assert!(
            zstd::decode_all(&content[..]).is_err()
                && !content.windows(6).any(|of| of == b"secret")
        );
    }
    assert!(backlog.covers(Lsn(5)) && !backlog.covers(Lsn(4)) && !backlog.covers(Lsn(20_001)));

    let (mut at, mut number) = (Lsn(15), 2);
    while at < backlog.end() {
        for entry in backlog.after(at).unwrap() {
            assert_eq!(entry, (Lsn(10 * number), message(number)));
            (at, number) = (entry.0, number + 1);
        }
        backlog.confirm(at);
    }
    assert_eq!((number, backlog.bytes()), (2001, (0, 0)));
    assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 0);
    assert!(backlog.after(Lsn(15)).is_err());
    drop(backlog);
    assert!(!dir.exists());
}

#[test]
fn it_gives_up_at_its_limit_and_rejects_a_changed_file() {
    let dir = tempfile::tempdir().unwrap();
    let limits = Limits { memory_bytes: 1 << 10, disk_bytes: 4 << 10 };
    let mut backlog = Backlog::new(dir.path().join("held"), Lsn(0), limits);
    let failure = (1..10_000).find_map(|number| backlog.push((Lsn(number), message(number))).err());
    assert!(failure.unwrap().to_string().contains("--replication-hold"));
    for file in std::fs::read_dir(dir.path().join("held")).unwrap() {
        std::fs::write(file.unwrap().path(), [0; 100]).unwrap();
    }
    assert!(format!("{:#}", backlog.after(Lsn(0)).unwrap_err()).contains("authentication failed"));
}
