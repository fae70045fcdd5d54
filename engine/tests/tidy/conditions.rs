//! Every condition that TESTING.md lists has the tests it names.

use std::fs;
use std::path::{Path, PathBuf};

fn sources(folder: &Path, found: &mut String) {
    for entry in fs::read_dir(folder).unwrap() {
        let path: PathBuf = entry.unwrap().path();
        if path.is_dir() && path.file_name().is_some_and(|name| name != "target") {
            sources(&path, found);
        } else if path.extension().is_some_and(|ending| ending == "rs") {
            found.push_str(&fs::read_to_string(path).unwrap());
        }
    }
}

#[test]
fn the_tests_of_the_listed_conditions_exist() {
    let engine = Path::new(env!("CARGO_MANIFEST_DIR"));
    let text = fs::read_to_string(engine.join("docs/TESTING.md")).unwrap();
    let mut code = String::new();
    for folder in ["src", "tests", "sim", "../wal"] {
        sources(&engine.join(folder), &mut code);
    }
    let (mut rows, mut missing) = (0, Vec::new());
    for row in text.lines().filter(|line| line.starts_with("| T")) {
        let tests = row.rsplit('|').nth(1).unwrap();
        let named = tests.split('`').skip(1).step_by(2).filter(|name| !name.contains('-'));
        missing.extend(named.filter(|name| !code.contains(&format!("fn {name}()"))));
        rows += 1;
    }
    assert!(rows > 30, "{rows} conditions");
    assert!(missing.is_empty(), "no test has the name {missing:?}");
}
