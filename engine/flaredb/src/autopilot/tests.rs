//! The released encodings of reports and orders.

use autopilot::message::{Command, GroupUsage, Stamp};

use super::reshard::Step;
use crate::slots::{SlotRange, SlotSet};

type Report = autopilot::message::Report<SlotSet>;

fn usage(bytes: u64, lookups: u64, first: u16) -> GroupUsage<SlotSet> {
    let keys = SlotRange { first, last: first + 1 }.into();
    GroupUsage { bytes, lookups, keys, is_sending: false, is_busy: true }
}

#[test]
fn both_encodings_carry_the_same_report_and_the_compact_bytes_do_not_change() {
    let (json, compact) = {
        let replicas = "group=5 leads=1 leader=1 established=1 stopped=0 term=7 commit=42 \
                        applied=40 last=43 epoch=12 voters=1,2 outgoing=3 learners=4 demoted=6 \
                        leaving=1 peers=2:41:1:0\ndraining";
        let (stamp, replicas) = (Stamp { process: 8, at_ms: 9 }, replicas.to_owned());
        let mut report = Report { stamp, replicas, next_id: Some(6), ..Report::default() };
        (report.usage.zone, report.usage.cores) = (Some("z".into()), 4);
        report.usage.groups.insert(5, usage(16, 17, 18));
        (serde_json::to_vec(&report).unwrap(), report.encode().unwrap())
    };
    let (row, usage) = ("050b01070c2b01030201020103010401060102020100", "0510110112130001");
    assert_eq!(hex::encode(&compact), format!("01080901{row}0101017a040001{usage}0106"));
    assert!(json.starts_with(br#"{"stamp":{"process":8,"at_ms":9},"replicas":"group=5 "#));
    let decoded = |bytes| format!("{:?}", Report::decode(bytes).unwrap());
    assert_eq!(decoded(&compact), decoded(&json));
    assert!((0..compact.len()).all(|end| Report::decode(&compact[..end]).is_none()));
}

#[test]
fn a_busy_replica_takes_30_bytes() {
    let mut report: Report = Report::default();
    for group in 9000..9300 {
        let leads = u8::from(group % 3 == 0);
        let peers = "72:50000000:1:1,73:49999990:1:1".repeat(leads.into());
        report.replicas += &format!(
            "group={group} leads={leads} leader=71 established={leads} stopped=0 term=20 \
                 commit=50000000 applied=49999990 last=50000010 epoch=1000 voters=71,72,73 \
                 outgoing= learners= demoted= leaving=0 peers={peers}\n"
        );
        report.usage.groups.insert(group / 3 * 3, usage(1 << 29, 1 << 30, 9000));
    }
    assert_eq!(report.encode().unwrap().len() / 300, 30);
}

#[test]
fn orders_and_usage_keep_their_json() {
    let handoff = Step::Handoff { to: 7, range: SlotRange { first: 1, last: 2 }, retire: true };
    let commands = [Command::Join, Command::Drop { epoch: 3 }, Command::Reshard(handoff)];
    let text = concat!(
        r#"["Join",{"Drop":{"epoch":3}},"#,
        r#"{"Handoff":{"to":7,"range":{"first":1,"last":2},"retire":true}}]"#
    );
    assert_eq!(serde_json::to_string(&commands).unwrap(), text);
    assert_eq!(serde_json::from_str::<Vec<Command<Step>>>(text).unwrap(), commands);
    let text = serde_json::to_string(&usage(1, 2, 3)).unwrap();
    assert!(text.starts_with(r#"{"bytes":1,"lookups":2,"slots":"#), "{text}");
}
