//! The check of what the databases need from their hosts: locales, collation libraries, extensions and plugins.

use registry::InstanceFitness;

use super::shared::need_control;
use crate::doctor::facts::Facts;
use crate::doctor::finding::{Findings, Level};

const LIKE_WRITER: &str =
    "install the same packages on its host as on the writer's; it then recovers by itself";
const INSTALL: &str = "install that, or drop what needs it; after a change of glibc or ICU on all hosts, run REINDEX and \
    ALTER DATABASE or ALTER COLLATION with REFRESH VERSION";

pub(crate) fn fitness(facts: &Facts, findings: &mut Findings) {
    let Some(control) = need_control(facts, findings) else { return };
    let survey = &control.survey;
    for found in &survey.health.fitness {
        let volume = survey.status.volumes.iter().find(|known| known.id == found.volume);
        let Some((volume, causes)) = volume.zip(InstanceFitness::summarize(&found.causes)) else {
            continue;
        };
        let is_writer = volume.writer.as_ref() == Some(&found.name);
        let (level, effect, remedy) = if is_writer && found.refuses_connections {
            (Level::Failure, "is the writer, and refuses connections to a database", INSTALL)
        } else if found.is_unfit {
            (Level::Warning, "is unfit to serve readers or to be promoted", LIKE_WRITER)
        } else {
            (Level::Warning, "cannot serve everything in its databases", INSTALL)
        };
        let name = control.instance_name(&found.name);
        let message = format!("instance {name} of volume {} {effect}: {causes}", volume.name);
        findings.problem(level, message, remedy);
    }
    findings.otherwise("no instance lacks a locale or a library that its databases need");
}
