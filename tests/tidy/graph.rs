//! The import graph of a crate's files. A re-exported name, single or by glob, belongs to the file
//! that defines it.

use super::imports::{Imports, Reference, imports};
use std::collections::{BTreeMap, BTreeSet};

/// A module path, such as `["tree", "locks"]`. It is empty for the crate root.
pub type ModulePath = Vec<String>;

/// The files of one crate, by module path.
pub struct Graph {
    files: BTreeMap<ModulePath, (String, Imports)>,
}

/// A reference from one file to another.
#[derive(Clone, Debug)]
pub struct Edge {
    pub from: ModulePath,
    pub to: ModulePath,
    /// The top-level module in the path as written, before re-exports are resolved.
    pub via: String,
    /// The file and the path as written, for error messages.
    pub location: String,
    pub test_only: bool,
}

impl Graph {
    /// Builds the graph from the name and text of each file in `directory`, including the crate
    /// root.
    pub fn new<'a>(files: impl Iterator<Item = (String, &'a str)>, directory: &str) -> Graph {
        let module = |name: &str| {
            let inside = name.trim_start_matches(directory).trim_end_matches(".rs");
            let mut path: ModulePath = inside.split('/').map(str::to_owned).collect();
            let is_parent = |last: &mut String| ["mod", "lib", "main"].contains(&last.as_str());
            path.pop_if(is_parent);
            path
        };
        let files = files.map(|(name, text)| (module(&name), (name, imports(text))));
        Graph { files: files.collect() }
    }

    /// Returns all references between files, including those to ancestors and descendants.
    pub fn edges(&self) -> Vec<Edge> {
        let mut edges = Vec::new();
        for (from, (name, imports)) in &self.files {
            for reference in &imports.references {
                let Some(path) = self.absolute(from, imports, reference) else { continue };
                let via = path.first().cloned().unwrap_or_default();
                let Some(to) = self.defining_module(path) else { continue };
                let location = format!("{name}: `{}`", reference.path.join("::"));
                let test_only = reference.test_only || from.iter().any(|name| name == "tests");
                edges.push(Edge { from: from.clone(), to, via, location, test_only });
            }
        }
        edges
    }

    /// Resolves a reference to a path from the crate root. Returns `None` for another crate.
    fn absolute(
        &self,
        from: &ModulePath,
        imports: &Imports,
        reference: &Reference,
    ) -> Option<ModulePath> {
        let mut resolved: ModulePath = from.iter().chain(&reference.within).cloned().collect();
        let mut path = reference.path.as_slice();
        let first = &path[0];
        if first == "crate" {
            resolved.clear();
        } else if !["self", "super"].contains(&first.as_str()) {
            let child: ModulePath = resolved.iter().chain([first]).cloned().collect();
            if !self.files.contains_key(&child) {
                let known = imports.aliases.get(first).filter(|known| known[0] != *first)?;
                let path = known.iter().chain(&path[1..]).cloned().collect();
                return self.absolute(from, imports, &Reference { path, ..reference.clone() });
            }
        }
        while let Some((first, rest)) = path.split_first() {
            match first.as_str() {
                "crate" | "self" => {}
                "super" => drop(resolved.pop()?),
                _ => break,
            }
            path = rest;
        }
        resolved.extend_from_slice(path);
        Some(resolved)
    }

    /// Returns the module that defines the item at an absolute path.
    fn defining_module(&self, path: ModulePath) -> Option<ModulePath> {
        let known = (0..=path.len()).rev().find(|&end| self.files.contains_key(&path[..end]))?;
        let module = path[..known].to_vec();
        let Some(item) = path.get(known) else { return Some(module) };
        let imports = &self.files[&module].1;
        let Some(re_export) = imports.aliases.get(item) else {
            let Some(mut source) = self.glob_source(&module, item, &mut BTreeSet::new()) else {
                return Some(module);
            };
            source.extend_from_slice(&path[known..]);
            return if source == path { Some(module) } else { self.defining_module(source) };
        };
        let mut target = re_export.clone();
        target.extend_from_slice(&path[known + 1..]);
        let reference = Reference { path: target, within: Vec::new(), test_only: false };
        match self.absolute(&module, imports, &reference) {
            Some(next) if next != path => self.defining_module(next),
            _ => Some(module),
        }
    }

    /// Returns the first module that defines `item` or imports it by name: `module` itself, or one
    /// that its glob imports lead to.
    fn glob_source(
        &self,
        module: &ModulePath,
        item: &str,
        seen: &mut BTreeSet<ModulePath>,
    ) -> Option<ModulePath> {
        let (_, imports) = self.files.get(module).filter(|_| seen.insert(module.clone()))?;
        if imports.defined.contains(item) || imports.aliases.contains_key(item) {
            return Some(module.clone());
        }
        imports.globs().find_map(|glob| {
            let mut source = self.absolute(module, imports, glob)?;
            source.pop();
            self.glob_source(&source, item, seen)
        })
    }

    /// Returns the import cycles among the children of each module.
    ///
    /// A child counts together with its descendants. A parent and its descendants may import each
    /// other, because the parent holds what its children share.
    pub fn cycles(&self) -> Vec<String> {
        let mut modules: BTreeMap<ModulePath, BTreeMap<(String, String), String>> = BTreeMap::new();
        for edge in self.edges().into_iter().filter(|edge| !edge.test_only) {
            let same = edge.from.iter().zip(&edge.to).take_while(|(a, b)| a == b).count();
            if let (Some(from), Some(to)) = (edge.from.get(same), edge.to.get(same)) {
                let parts = modules.entry(edge.from[..same].to_vec()).or_default();
                parts.entry((from.clone(), to.clone())).or_insert(edge.location);
            }
        }
        modules.iter().flat_map(|(module, parts)| cycles_in(&module.join("::"), parts)).collect()
    }
}

/// Returns one message for each edge that lies on a cycle.
fn cycles_in(module: &str, parts: &BTreeMap<(String, String), String>) -> Vec<String> {
    let is_on_cycle = |((from, to), _): &(&(String, String), &String)| {
        let mut reached = BTreeSet::from([to.as_str()]);
        let mut stack = vec![to.as_str()];
        while let Some(next) = stack.pop() {
            let named = parts.keys().filter(|(by, _)| by == next).map(|(_, named)| named.as_str());
            stack.extend(named.filter(|named| reached.insert(named)));
        }
        reached.contains(from.as_str())
    };
    let found = parts.iter().filter(is_on_cycle);
    found
        .map(|((from, to), location)| {
            format!("{location}: import cycle, {module}::{{{from}, {to}}}")
        })
        .collect()
}

#[test]
fn cycles_are_found() {
    let graph = |files: &[(&str, &'static str)]| {
        let named: Vec<_> =
            files.iter().map(|(name, text)| (format!("src/{name}"), *text)).collect();
        Graph::new(named.into_iter(), "src/").cycles()
    };
    let root = ("lib.rs", "mod a;\nmod b;\nmod c;\npub use b::Handed;");
    assert_eq!(graph(&[root, ("a.rs", "use crate::Handed;"), ("b.rs", "use crate::c;")]), [""; 0]);
    let found = graph(&[
        root,
        ("a/mod.rs", "pub mod deep;"),
        ("a/deep.rs", "fn f() { crate::Handed::new() }"),
        ("b.rs", "use super::c;\nfn f() { c::f() }"),
        ("c.rs", "use crate::{\n  a::deep,\n};"),
    ]);
    let lines: Vec<_> = found.iter().map(|line| line.split(": ").next().unwrap()).collect();
    assert_eq!(lines, ["src/a/deep.rs", "src/b.rs", "src/c.rs"]);
    let parent = ("a/mod.rs", "mod deep;\nstruct A(deep::D);");
    assert_eq!(graph(&[("lib.rs", ""), parent, ("a/deep.rs", "struct D(super::A);")]), [""; 0]);
    let tests = "#[cfg(test)]\nmod tests { use crate::b::B; }";
    assert_eq!(graph(&[root, ("a.rs", tests), ("b.rs", "use crate::a::A;")]), [""; 0]);
    let tests = ("a/tests.rs", "use crate::b::B;");
    assert_eq!(graph(&[root, ("a/mod.rs", ""), tests, ("b.rs", "use crate::a::A;")]), [""; 0]);
}

#[test]
fn a_cycle_through_glob_re_exports_is_found() {
    let cycles = |b: &'static str| {
        let files = [
            ("src/lib.rs", "mod a;\nmod b;\nmod c;\npub use c::*;\npub use a::*;"),
            ("src/a/mod.rs", "mod deep;\npub use deep::*;\nuse crate::b::B;"),
            ("src/a/deep.rs", "pub struct Deep;"),
            ("src/b.rs", b),
            ("src/c.rs", "use super::*;\npub const fn other() {}"),
        ];
        Graph::new(files.into_iter().map(|(name, text)| (name.to_owned(), text)), "src/").cycles()
    };
    assert_eq!(cycles("use super::Deep;").len(), 2);
    assert_eq!(cycles("use super::other;"), [""; 0]);
}
