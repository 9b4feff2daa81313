//! Import cycles among a crate's files, and among its folders.
//!
//! Imports are read as text: every path outside comments and unit tests that starts with `crate`, `super`, `self` or
//! the name of a child module. A path counts for the file of the deepest module that it names. A visibility,
//! `pub(in path)`, imports nothing.

use std::collections::{BTreeMap, BTreeSet};

use super::product_code;

/// Crates that must have no cycles.
const ACYCLIC: &[&str] = &[
    "cluster/admin",
    "cluster/control",
    "cluster/installation",
    "cluster/rds",
    "local",
    "storage/node",
    "instance/daemon",
    "mysql/mysql",
    "postgres/compute",
    "storage/backup",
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
    let tests: Vec<String> =
        files.iter().flat_map(|(name, text)| product_code::test_modules(name, text)).collect();
    let module = |name: &str| {
        if tests.iter().any(|prefix| name.starts_with(prefix)) {
            return None;
        }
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
    let code: Vec<&str> = product_code::lines(text).into_iter().map(|(_, line)| line).collect();
    let code = code.join("\n");
    let mut found = Vec::new();
    let mut rest = code.as_str();
    while let Some(start) = rest.find(is_in_name) {
        rest = &rest[start..];
        if let Some(visibility) = rest.strip_prefix("pub(in ") {
            rest = visibility.trim_start_matches(|c| c != ')');
            continue;
        }
        expand(&mut rest, Module::new(), &mut found);
    }
    // A name alone is a variable, or the declaration `mod x;`.
    found.into_iter().filter(|path| path.len() > 1).map(|path| resolve(module, path)).collect()
}

/// A path as written in `module`, from the crate's root. One into another crate ends up below `module`, where it names
/// no file.
fn resolve(module: &Module, path: Module) -> Module {
    let mut resolved = module.clone();
    for name in path {
        match name.as_str() {
            "crate" => resolved.clear(),
            "super" => resolved.truncate(resolved.len().saturating_sub(1)),
            "self" => {}
            _ => resolved.push(name),
        }
    }
    resolved
}

fn is_in_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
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
        let rest = text.trim_start_matches(is_in_name);
        if rest.len() == text.len() {
            if text.starts_with('*') {
                path.push("*".to_owned());
                found.push(path);
            } else if text.starts_with('<') {
                found.push(path);
            }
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
    fn imports_after_a_test_module_count() {
        let b = "#[cfg(test)]\nmod tests;\nuse crate::a::A;";
        let found = complaints(&[("a.rs", "use crate::b::B;"), ("b.rs", b)]);
        assert!(found.iter().any(|cycle| cycle.contains("files: a -> b -> a;")), "{found:?}");
    }

    #[test]
    fn a_parent_imports_the_child_that_it_names() {
        for parent in ["fn f() { x::start() }", "struct S(Vec<x::X>);", "self::x::f::<u8>()"] {
            for child in ["use super::S;", "use super::*;", "use super::super::a::S;"] {
                let found = complaints(&[("a/mod.rs", parent), ("a/x.rs", child)]);
                assert_eq!(found.len(), 1, "{parent} {child}: {found:?}");
                assert!(found[0].contains("files: a -> a::x -> a;"), "{found:?}");
            }
        }
    }

    #[test]
    fn a_declaration_or_a_namesake_of_a_child_is_no_import() {
        for parent in [
            "mod x;",
            "text.x::<u8>()",
            "let x = max::f(x);",
            "std::x::f()",
            "use std::{io, x::X};",
        ] {
            let found = complaints(&[("a/mod.rs", parent), ("a/x.rs", "use super::S;")]);
            assert_eq!(found, [""; 0], "{parent}");
        }
    }

    #[test]
    fn a_visibility_is_no_import() {
        let with = |child| complaints(&[("a/mod.rs", "pub use x::X;"), ("a/x.rs", child)]);
        assert_eq!(with("pub(in crate::a) struct X;"), [""; 0]);
        assert_eq!(with("pub(in crate::a) struct X(crate::a::S);").len(), 1);
    }

    #[test]
    fn files_of_a_test_module_import_nothing() {
        let with = |declaration| {
            complaints(&[
                ("a/mod.rs", declaration),
                ("a/races.rs", "fn f() { more::g() }"),
                ("a/races/more.rs", "use super::*;"),
            ])
        };
        assert_eq!(with("mod races;").len(), 1);
        assert_eq!(with("#[cfg(test)]\nmod races;"), [""; 0]);
    }

    #[test]
    fn comments_and_unit_tests_import_nothing() {
        let b = "//! See [`crate::a`].\n#[cfg(test)]\nmod tests { use crate::a::A; }";
        assert_eq!(complaints(&[("a.rs", "use crate::b::B;"), ("b.rs", b)]), [""; 0]);
    }
}
