//! No workspace crate may resolve to an unrelated crate of the same name, even when packaged.

use cargo_metadata::{Dependency, DependencyKind, Package};

use super::{IMPORTS, assert_none, listed, packages};

/// An index that cannot exist, because `/dev/null` is not a directory.
const INDEX: &str = "file:///dev/null/flaredb";

/// Returns whether `import` is a foreign crate, or ours with a path, a version and [`INDEX`].
/// A dev-dependency may have only a path, because packaging then drops it.
fn is_confined(importer: &Package, import: &Dependency) -> bool {
    let version = import.req.to_string();
    let pinned =
        version == format!("={}", importer.version) && import.registry.as_deref() == Some(INDEX);
    let dropped = version == "*" && import.kind == DependencyKind::Development;
    listed(IMPORTS, &import.name).is_none() || import.path.is_some() && (pinned || dropped)
}

fn violations(package: &Package) -> Vec<String> {
    let name = &package.name;
    let loose = package.dependencies.iter().filter(|import| !is_confined(package, import));
    let mut violations: Vec<_> = loose
        .map(|i| format!("{name} -> {}: needs path, exact version and registry-index", i.name))
        .collect();
    if package.publish.as_ref().is_none_or(|registries| registries != &["flaredb"]) {
        violations.push(format!("{name}: needs publish.workspace = true"));
    }
    violations
}

#[test]
fn workspace_crates_never_resolve_to_the_default_registry() {
    assert_none(&packages().iter().flat_map(violations).collect::<Vec<_>>());
}

#[test]
fn each_packaging_mistake_is_detected() {
    fn core(wal: &mut Package) -> &mut Dependency {
        wal.dependencies.iter_mut().find(|import| import.name == "raft-core").unwrap()
    }
    let mistakes: [fn(&mut Package); 4] = [
        |wal| core(wal).registry = None,
        |wal| core(wal).path = None,
        |wal| core(wal).req = "*".parse().unwrap(),
        |wal| wal.publish = None,
    ];
    let wal = packages().into_iter().find(|package| package.name == "wal").unwrap();
    for mistake in mistakes {
        let mut wal = wal.clone();
        mistake(&mut wal);
        assert_eq!(violations(&wal).len(), 1);
    }
}
