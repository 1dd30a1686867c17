//! Lists of CPUs, as `taskset -c` and `/proc` write them.

use leasehold_input::show;

use crate::error::{Error, invalid_config};

/// The size of the system's `cpu_set_t`.
const CPUS_MAX: usize = 1024;

/// Reads a list such as `0,2-3`. `setting` names its origin in an error.
pub(crate) fn parse(setting: &str, list: &str) -> Result<Vec<usize>, Error> {
    let number = |text: &str| text.trim().parse().ok().filter(|cpu| *cpu < CPUS_MAX);
    let range = |item: &str| {
        let (first, last) = item.split_once('-').unwrap_or((item, item));
        Some(number(first)?..=number(last)?).filter(|range| !range.is_empty())
    };
    let ranges: Option<Vec<_>> = list.trim().trim_end_matches(',').split(',').map(range).collect();
    let Some(ranges) = ranges else {
        let text = format!("{setting} {list:?}: expected CPUs below {CPUS_MAX}, such as 0,2-3");
        return Err(invalid_config(show::brief(&text)));
    };
    Ok((0..CPUS_MAX).filter(|cpu| ranges.iter().any(|range| range.contains(cpu))).collect())
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn lists_are_read_as_taskset_writes_them() {
        assert_eq!(parse("cpus", " 5, 0-2,1,\r\n").expect("valid"), [0, 1, 2, 5]);
        for bad in ["", "a", "2-1", "1-", "-1", "0,,1", "1024", "0x3"] {
            let error = parse("cpus", bad).expect_err(bad);
            assert!(error.message().starts_with(&format!("cpus {bad:?}: expected")), "{error}");
        }
    }
}
