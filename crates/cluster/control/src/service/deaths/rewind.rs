//! A rewind and its undo, as a workflow for leaders to die in.

use registry::{FinishRestore, RESTORE_WRITER, Rewind};

use super::*;
use crate::policy::idle_repair::Desk;

/// Opens a volume in no time.
pub(super) struct Prompt;

impl Caretaker for Prompt {
    fn tend(&self, volume: &VolumeInfo, desk: &dyn Desk) -> anyhow::Result<()> {
        let opened = desk.raise(Some(volume.epoch))?;
        desk.hand_over(opened.epoch, &[]).map(drop)
    }
}

fn open(instance: &str) -> OpenVolume {
    OpenVolume { instance: instance.to_owned(), expected_epoch: None }
}

/// A volume in use, and a restored one that is to take its name.
pub(super) fn with_a_restore(gauges: &Gauges) -> World {
    let mut world = World::with_a_volume(gauges);
    let name = "main.rewinding.restoring".to_owned();
    let request = CreateVolume { name, group_bytes: None, limit_bytes: None };
    let service = world.leader();
    let id = service.create_volume(&request, &registry::EngineVersion::default()).expect("made").id;
    let epoch = service.open(id, &open(RESTORE_WRITER)).expect("opened").epoch;
    service.finish_restore(id, &FinishRestore { epoch }).expect("restored");
    world
}

pub(super) fn rewind_and_undo(world: &mut World) {
    let first = world.volume;
    let second = world.leader().heads(|_| true).last().expect("two volumes").id;
    for (from, to, kept) in [(first, second, "main.before-1"), (second, first, "main.undone-2")] {
        let before = world.leader().volume(from).expect("in use");
        let rewound = loop {
            match world.ask(|service| service.rewind(from, &Rewind { to })) {
                Err(problem) if problem.message.ends_with("is shutting down") => {
                    world.run(Service::watch_once);
                    world.beat("w");
                }
                answer => break answer.expect("rewound"),
            }
        };
        assert_eq!(world.cast["w"].state, "retired");
        let (new, old) = (rewound.volume, rewound.previous);
        assert_eq!((new.id, new.name.as_str(), old.name.as_str()), (to, "main", kept));
        assert!(
            before.epoch < old.epoch && old.epoch < new.epoch && before.timeline < new.timeline
        );
        assert_eq!(new.writer.as_deref(), Some("w"));

        let beat = InstanceHeartbeat { volume: from, ..world.cast["w"].clone() };
        let service = world.leader();
        let code = |refused: Option<Problem>| refused.map(|problem| problem.code);
        assert_eq!(code(service.open(from, &open("w")).err()), Some(ProblemCode::Fenced));
        assert_eq!(code(service.heartbeat(beat).err()), Some(ProblemCode::Fenced));
        assert_eq!(code(service.endpoints(from).err()), Some(ProblemCode::NotFound));
        assert_eq!(code(service.lock().check_may_open(to, &open("w")).err()), None);
    }
}
