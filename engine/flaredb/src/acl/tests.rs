use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

const SETTING: &str = "setting";

fn set(table: &mut Table, line: &str, setting: Option<&str>) -> ChangeResult {
    let mut words = line.split(' ').map(str::as_bytes);
    let configured = setting.map(|text| PasswordHash::of(text.as_bytes()));
    Change::set(words.next().unwrap(), words, |_| Ok(()))?.apply(table, configured)
}

fn users(table: &Table, setting: Option<&str>) -> Users {
    Users::new(setting).with_table(table, Standing::Confirmed(0), false)
}

#[test]
fn the_default_user_has_the_password_setting_until_it_is_removed() {
    for (setting, rules, accepted, is_protected) in [
        (Some(SETTING), "-flushall", &[SETTING][..], false),
        (Some(SETTING), ">new", &[SETTING, "new"], false),
        (Some(SETTING), ">new <setting", &["new"], false),
        (Some(SETTING), "resetpass >new configpass", &[SETTING, "new"], false),
        (Some(SETTING), "off", &[], false),
        (Some(SETTING), "nopass", &[SETTING, "new"], true),
        (None, "-flushall", &[SETTING, "new"], true),
        (None, ">new", &["new"], false),
        (None, ">new <new", &[], false),
        (None, "off", &[], false),
    ] {
        let mut table = Table::default();
        set(&mut table, &format!("default {rules}"), setting).unwrap();
        let users = users(&table, setting);
        let passwords = |is_local| {
            let hash = |text: &str| Some(PasswordHash::of(text.as_bytes()));
            let is_valid =
                |text: &&str| users.authenticate(DEFAULT, hash(text), is_local).is_some();
            Vec::from_iter([SETTING, "new"].into_iter().filter(is_valid))
        };
        assert_eq!(
            (&passwords(true)[..], users.is_protected()),
            (accepted, is_protected),
            "{rules}"
        );
        assert_eq!(passwords(false), if is_protected { &[] } else { accepted }, "{rules}");
    }
}

#[test]
fn a_change_beyond_a_limit_has_no_effect() {
    let (mut table, pattern) = (Table::default(), "k".repeat(60_000));
    let added = (0..).take_while(|n| set(&mut table, &format!("u{n} ~{pattern}"), None).is_ok());
    assert_eq!(added.count(), 34);
    let before = table.clone();
    let many = String::from_iter((0..4096).map(|n| format!(" ~{n}")));
    for line in [format!("u0 on ~x{}", &pattern[..6000]), format!("u{many}"), "u0 on ?".into()] {
        assert!(set(&mut table, &line, None).is_err() && table == before);
    }
    let row = crate::kv::users::Row { id: 1, rules: Vec::new() };
    table.rows = (0..9999).map(|n: u32| (n.to_string().into(), row.clone())).collect();
    let results =
        ["last", "default", "more", "last on"].map(|it| set(&mut table, it, None).is_ok());
    assert_eq!(results, [true, true, false, true]);
}

#[test]
fn the_limits_of_a_user_are_inclusive() {
    let implied = "off ~ resetchannels -@all";
    for excess in [0, 1] {
        for line in [
            "n".repeat(1024 + excess),
            format!("u ~{}", "k".repeat((64 << 10) - implied.len() + excess)),
            format!("u{}", String::from_iter((3..4095 + excess).map(|n| format!(" ~{n}")))),
        ] {
            assert_eq!(set(&mut Table::default(), &line, None).is_ok(), excess == 0, "{line:.9}");
        }
    }
}

const RULES: &str = "on off nopass resetpass configpass >a >b <a reset ~* ~a* %R~* %W~* %R~b %W~b \
    %~b ~) resetkeys &* &a &b* resetchannels +@all -@all +@read -@read +@fast +get -get +client \
    -client +client|id -client|id +get|a ( ) (+get ~c) () clearselectors";

fn assert_replayable(rules: &[&str], setting: Option<&str>) {
    let (mut table, mut copy) = (Table::default(), Table::default());
    for pair in rules.chunks(2) {
        let _ = set(&mut table, &format!("default {}", pair.join(" ")), setting);
    }
    let user = Arc::clone(users(&table, setting).get(DEFAULT).unwrap());
    let line = format!("default reset {}", String::from_utf8_lossy(user.rules()));
    set(&mut copy, &line, setting).unwrap();
    assert_eq!(copy.rows[DEFAULT].rules, user.rules());
}

/// A selector drops redundant rules, which must change no decision.
fn assert_last_match_decides(rules: &[&str]) {
    let rules = Vec::from_iter(rules.iter().filter(|rule| rule.starts_with(['+', '-'])));
    let mut selector = Selector::default();
    rules.iter().for_each(|rule| selector.apply(rule.as_bytes()).unwrap());
    for (name, first, category) in
        [("get", "a", "read"), ("get", "b", "fast"), ("client", "id", "")]
    {
        let names = ["@all".into(), format!("@{category}"), name.into(), format!("{name}|{first}")];
        let last = rules.iter().rfind(|rule| names.iter().any(|name| *name == rule[1..]));
        let categories = crate::spec::acl::category(category.as_bytes());
        let is_allowed = selector.allows_command(name, first.as_bytes(), categories);
        assert_eq!(is_allowed, last.is_some_and(|rule| rule.starts_with('+')));
    }
}

proptest! {
    #[test]
    fn random_rules_keep_their_meaning(
        rules in vec(prop::sample::select(Vec::from_iter(RULES.split(' '))), 0..20),
        setting in prop::option::of(Just(SETTING)),
    ) {
        assert_replayable(&rules, setting);
        assert_last_match_decides(&rules);
    }
}
