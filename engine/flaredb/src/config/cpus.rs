//! Lists of CPUs, such as `0,2,8-11`.

/// The size of an affinity mask.
const CPUS_MAX: usize = 1024;

pub(super) const EXPECTED: &str =
    "expected a list of CPU numbers below 1024, such as \"4-7\" or \"0,2,8-11\"";

/// Returns the CPUs in the order of the text.
pub(super) fn parse(text: &str) -> Result<Vec<usize>, &'static str> {
    let number = |text: &str| text.trim().parse::<usize>().map_err(|_| EXPECTED);
    let mut cpus = Vec::new();
    for range in text.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (first, last) = (number(first)?, number(last)?);
        if !(first..CPUS_MAX).contains(&last) {
            return Err(EXPECTED);
        }
        if (first..=last).any(|cpu| cpus.contains(&cpu)) {
            return Err("a CPU is listed twice");
        }
        cpus.extend(first..=last);
    }
    Ok(cpus)
}

pub(super) fn format(cpus: &[usize]) -> String {
    let ranges = cpus.chunk_by(|a, b| a + 1 == *b).map(|range| match range {
        [first, .., last] => format!("{first}-{last}"),
        single => single[0].to_string(),
    });
    Vec::from_iter(ranges).join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_keeps_its_order_and_rejects_malformed_ranges() {
        assert_eq!(parse("8-10, 2,0"), Ok(vec![8, 9, 10, 2, 0]));
        assert_eq!(format(&[8, 9, 10, 2, 0]), "8-10,2,0");
        assert_eq!(parse("0-3,2"), Err("a CPU is listed twice"));
        for text in ["", "1,", "-1", "3-2", "1-2-3", "all", "1024", "0-99999999999"] {
            assert_eq!(parse(text), Err(EXPECTED), "{text}");
        }
    }
}
