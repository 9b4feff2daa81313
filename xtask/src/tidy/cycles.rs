//! Import cycles among a crate's files, and among its folders.
//!
//! Imports are read as text: every `crate::` or `super::` path outside comments and unit tests, and the
//! re-exports of a `mod.rs`. A path counts for the file of the deepest module that it names.

use std::collections::{BTreeMap, BTreeSet};

/// Crates that must have no cycles.
const ACYCLIC: &[&str] = &[
    "cluster/control",
    "cluster/installation",
    "local",
    "storage/node",
    "instance/daemon",
    "mysql/mysql",
    "postgres/compute",
    "storage/segstore",
    "storage/volume",
];

/// A module's path within its crate.
type Module = Vec<String>;
type Graph = BTreeMap<Module, BTreeSet<Module>>;

/// Complaints about these files, given by name and text.
pub(super) fn check(files: &[(String, String)]) -> Vec<String> {
    let mut complaints = Vec::new();
    for name in ACYCLIC {
        let files = imports(&format!("crates/{name}/src/"), files);
        for (what, graph) in [("folders", folders(&files)), ("files", files)] {
            if let Some(cycle) = cycle(&graph) {
                let cycle: Vec<String> = cycle.iter().map(|module| module.join("::")).collect();
                complaints.push(format!(
                    "crates/{name}: import cycle among {what}: {}; move what they share into a \
                     module of its own",
                    cycle.join(" -> ")
                ));
            }
        }
    }
    complaints
}

fn imports(root: &str, files: &[(String, String)]) -> Graph {
    let module = |name: &str| {
        let path = name.strip_prefix(root)?.strip_suffix(".rs")?;
        let path = path.strip_suffix("/mod").unwrap_or(path);
        (path != "lib").then(|| path.split('/').map(str::to_owned).collect::<Module>())
    };
    let texts: BTreeMap<Module, &String> =
        files.iter().filter_map(|(name, text)| Some((module(name)?, text))).collect();
    let file_of = |path: Module| {
        (1..=path.len()).rev().map(|depth| path[..depth].to_vec()).find(|at| texts.contains_key(at))
    };
    let edges = |(from, text): (&Module, &&String)| {
        let to = paths(from, text).into_iter().filter_map(file_of).filter(|to| to != from);
        (from.clone(), to.collect())
    };
    texts.iter().map(edges).collect()
}

/// The paths that a module's text names, from the crate's root.
fn paths(module: &Module, text: &str) -> Vec<Module> {
    let lines = text.lines().take_while(|line| !line.starts_with("#[cfg(test)]"));
    let code: Vec<&str> = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
    let code = code.join("\n");
    let parent = module.split_last().map_or(&[][..], |(_, parent)| parent);
    let mut found = Vec::new();
    for (start, base) in [("crate::", &[][..]), ("super::", parent), ("use ", &module[..])] {
        for (at, _) in code.match_indices(start) {
            expand(&mut &code[at + start.len()..], base.to_vec(), &mut found);
        }
    }
    found
}

/// Reads `a::b` or `a::{b, c::d}` from the front of `text`.
fn expand(text: &mut &str, mut path: Module, found: &mut Vec<Module>) {
    loop {
        *text = text.trim_start();
        if text.starts_with('{') {
            while text.starts_with(['{', ',']) {
                *text = &text[1..];
                expand(text, path.clone(), found);
                *text = text.trim_start_matches(|c| c != ',' && c != '}');
            }
            *text = text.strip_prefix('}').unwrap_or(text);
            return;
        }
        let rest = text.trim_start_matches(|c: char| c.is_alphanumeric() || c == '_');
        if rest.len() == text.len() {
            return;
        }
        path.push(text[..text.len() - rest.len()].to_owned());
        *text = rest.strip_prefix("::").unwrap_or(rest);
        if text.len() == rest.len() {
            return found.push(path);
        }
    }
}

fn folders(files: &Graph) -> Graph {
    let mut folders = Graph::new();
    for (from, to) in files {
        let others = to.iter().map(|to| to[..1].to_vec()).filter(|to| to[0] != from[0]);
        folders.entry(from[..1].to_vec()).or_default().extend(others);
    }
    folders
}

/// One cycle, its first module repeated at the end.
fn cycle(graph: &Graph) -> Option<Vec<Module>> {
    let mut left = graph.clone();
    // What imports nothing that is left lies on no cycle.
    while let Some(leaf) = left
        .iter()
        .find(|(_, to)| !to.iter().any(|to| left.contains_key(to)))
        .map(|(at, _)| at.clone())
    {
        left.remove(&leaf);
    }
    let mut walk = vec![left.keys().next()?.clone()];
    loop {
        let next = left[walk.last()?].iter().find(|to| left.contains_key(*to))?.clone();
        let seen = walk.iter().position(|module| *module == next);
        walk.push(next);
        if let Some(first) = seen {
            return Some(walk.split_off(first));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complaints(files: &[(&str, &str)]) -> Vec<String> {
        let named = |(name, text): &(&str, &str)| {
            (format!("crates/storage/volume/src/{name}"), (*text).to_owned())
        };
        check(&files.iter().map(named).collect::<Vec<_>>())
    }

    #[test]
    fn a_cycle_through_a_re_export_is_reported() {
        let found = complaints(&[
            ("a/mod.rs", "mod x;\npub use x::X;"),
            ("a/x.rs", "use crate::{c, a::{y::Y as Z}};"),
            ("a/y.rs", "use super::X;"),
            ("c.rs", ""),
        ]);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].contains("files: a -> a::x -> a::y -> a;"), "{found:?}");
    }

    #[test]
    fn folders_may_not_need_each_other_even_if_their_files_do_not() {
        let found = complaints(&[
            ("a/x.rs", "fn f() { crate::b::y::g() }"),
            ("a/z.rs", ""),
            ("b/y.rs", "use crate::a::z::Z;"),
        ]);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].contains("folders: a -> b -> a;"), "{found:?}");
    }

    #[test]
    fn comments_and_unit_tests_import_nothing() {
        let b = "//! See [`crate::a`].\n#[cfg(test)]\nmod tests { use crate::a::A; }";
        assert_eq!(complaints(&[("a.rs", "use crate::b::B;"), ("b.rs", b)]), [""; 0]);
    }
}
