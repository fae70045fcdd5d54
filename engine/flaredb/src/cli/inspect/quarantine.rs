//! `flaredb inspect wal quarantine`: previews and moves the corrupt suffix of a WAL.

use std::io::{self, Write};
use std::process::ExitCode;

use wal::inspect::{Files, Quarantine, Report, verify};

use super::{Failure, tables};

const WARNING: &str = "\
Warning: the node will lose entries, terms and votes that it has acknowledged. If a quorum depended
on them, an acknowledged write can be lost or two leaders can be elected in one term. Proceed only
if a majority of the other replicas of every group is intact, and keep the quarantined files until
this node has caught up. The only procedure that is always safe is to remove the node from the
cluster, then move its data directory aside and start it with --join.";

/// How many groups are named.
const GROUPS_MAX: usize = 20;

/// Lists the data that would be quarantined, and moves it if `yes` is set.
pub(super) fn quarantine(
    files: &mut Files,
    yes: bool,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let Some(plan) = Quarantine::plan(files)? else {
        writeln!(out, "nothing to move: the node can start with this WAL")?;
        tables::report(&verify(files)?, out)?;
        return Ok(ExitCode::SUCCESS);
    };
    describe(&plan, out)?;
    if !yes {
        writeln!(out, "\nNothing was changed. Repeat with --yes to proceed.")?;
        return Ok(ExitCode::from(2));
    }
    plan.carry_out()?;
    let left: Report = verify(files)?;
    writeln!(out, "\nDone. Remaining WAL:")?;
    tables::report(&left, out)?;
    Ok(ExitCode::SUCCESS)
}

fn describe(plan: &Quarantine<'_>, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "{}\n", plan.reason())?;
    writeln!(out, "Segments to move to {}:", plan.folder().display())?;
    if let Some((segment, offset)) = plan.cut() {
        writeln!(out, "  {segment} (a copy of the data before offset {offset} is kept)")?;
    }
    for segment in plan.moved() {
        writeln!(out, "  {segment}")?;
    }
    let lost = plan.lost();
    let (batches, entries, groups) = (lost.batches, lost.entries, lost.groups.len());
    write!(out, "Readable data to be moved: {batches} batches, {entries} entries")?;
    if groups > 0 {
        let named = lost.groups.iter().take(GROUPS_MAX).map(|group| group.0.to_string());
        let more = if groups > GROUPS_MAX { ", ..." } else { "" };
        let named = named.collect::<Vec<_>>().join(", ");
        write!(out, " in {groups} groups ({named}{more})")?;
    }
    match plan.last_batch() {
        0 => writeln!(out, "\nKept: nothing; the WAL will be empty\n")?,
        last => writeln!(out, "\nKept: everything up to batch {last}\n")?,
    }
    writeln!(out, "{WARNING}")
}
