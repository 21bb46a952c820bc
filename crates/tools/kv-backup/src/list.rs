//! `list`: the moments that an archive can restore, according to its index.

use std::io::{self, Write};

use log::warn;
use serde_json::json;
use units::size_text;

use crate::archive::Archive;
use crate::archive::encryption::Keys;
use crate::archive::series::Series;
use crate::archive::span::Span;
use crate::args::ListArgs;
use crate::failure::{Failure, written};
use crate::progress::{Progress, READING_INDEX};
use crate::time::{Zone, rfc_3339};

pub(crate) fn run(args: &ListArgs, out: &mut impl Write) -> Result<(), Failure> {
    let zone = Zone::of_system()?;
    let archive = Archive { storage: args.location.open()?, keys: Keys::default() };

    let progress = Progress::new(READING_INDEX);
    let all = Series::load_all(&archive)?;
    drop(progress);

    written(if args.json { print_json(&all, out) } else { print(&all, &zone, out) })?;
    for problem in all.iter().flat_map(|it| &it.problems) {
        warn!("{problem}");
    }
    Ok(())
}

fn print(all: &[Series], zone: &Zone, out: &mut impl Write) -> io::Result<()> {
    for series in all {
        let fulls = match series.fulls.len() {
            0 => "no full backup, so nothing to restore".into(),
            1 => "1 full backup".into(),
            count => format!("{count} full backups"),
        };
        let encrypted = if series.key.is_some() { ", encrypted" } else { "" };
        writeln!(
            out,
            "series {}: {fulls}, {}{encrypted}",
            series.id,
            size_text(series.size_bytes())
        )?;

        for span in &series.spans {
            let mut next = span.start.revision;
            for (from, to) in span.ranges() {
                if next < from.revision {
                    let last = from.revision - 1;
                    writeln!(out, "  {:<62}  revisions {next} to {last}", "at unknown times")?;
                }

                let start = zone.text(from.millis);
                let end = zone.text(to.millis);
                writeln!(
                    out,
                    "  {start} to {end}  revisions {} to {}",
                    from.revision, to.revision
                )?;
                next = to.revision + 1;
            }
        }
    }
    Ok(())
}

fn print_json(all: &[Series], out: &mut impl Write) -> io::Result<()> {
    let describe = |series: &Series| {
        let ranges = series.spans.iter().flat_map(Span::ranges).map(|(from, to)| {
            json!({
                "from": rfc_3339(from.millis),
                "to": rfc_3339(to.millis),
                "first_revision": from.revision,
                "last_revision": to.revision,
            })
        });
        let revisions = series.spans.iter().map(|it| [it.start.revision, it.end.revision]);

        json!({
            "series": series.id.to_string(),
            "full_backups": series.fulls.len(),
            "bytes": series.size_bytes(),
            "encrypted": series.key.is_some(),
            "ranges": ranges.collect::<Vec<_>>(),
            "revisions": revisions.collect::<Vec<_>>(),
            "problems": series.problems.iter().map(|it| &it.text).collect::<Vec<_>>(),
        })
    };

    writeln!(out, "{}", all.iter().map(describe).collect::<serde_json::Value>())
}
