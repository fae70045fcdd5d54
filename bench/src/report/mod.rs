//! Figures, verdicts and report files.

mod charts;
mod compare;
mod figures;
mod found;
mod goals;
mod page;
mod percentiles;

pub(crate) use charts::{Axis, Chart, Line};
pub(crate) use compare::{CompareArgs, run as compare};
pub(crate) use figures::{Better, Figure, Figures, Role, median, shown};
pub(crate) use found::Found;
pub(crate) use goals::{Asked, Goal, Verdict, judge, print as print_goals};
pub(crate) use page::{Page, Part};
pub(crate) use percentiles::{Percentiles, write as write_percentiles};
