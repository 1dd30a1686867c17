use super::*;

/// Every layout on a machine with the CPUs 0 to 3. A set of CPUs is written as its digits. The columns:
/// the process at its start; the creator; other facts and settings; the CPUs to try, after a detour
/// that ends in `>`; the policies to try.
const TABLE: &str = "
    # Nothing needs to change.
    0123 other | 0123 other |                      |        |
    1 other    | 1 other    |                      |        |
    0123 batch | 0123 batch |                      |        |
    0123 idle  | 0123 idle  |                      |        |
    01 other   | 01 other   | isolated=23          |        |
    1 rr10     | 1 rr10     |                      |        |
    # A pinned creator may be the hot thread or the housekeeping one, so no CPU is left out.
    01 other   | 0 other    |                      | 01     |
    01 other   | 1 fifo10   |                      | 0> 01  | other
    01 other   | 0 fifo10   | taken=1              | 01     | other
    01 other   | 1 rr10     |                      | 0> 01  |
    01 other   | 1 fifo10   | reset                | 0> 01  |
    01 fifo10  | 01 fifo10  |                      |        | other
    01 other   | 01 idle    |                      |        | other
    01 other   | 0 batch    |                      | 01     | other
    0 other    | 3 fifo10   | isolated=23          | 0      | other
    # With only one CPU, the thread must get ahead of its creator.
    1 fifo10   | 1 fifo10   |                      |        | fifo11 other
    1 other    | 1 fifo10   |                      |        | fifo11 other
    1 other    | 1 fifo10   | reset                |        | fifo11
    1 other    | 1 rr10     | reset                |        | rr10
    1 fifo10   | 1 fifo10   | sandbox              |        | fifo11 other
    1 fifo99   | 1 fifo99   |                      |        | other
    # No CPU has time for an ordinary thread, so the creator's priority stays.
    01 other   | 0 fifo50   | taken=01             | 01     |
    01 fifo50  | 01 fifo50  | taken=01             |        |
    01 other   | 0 fifo50   | taken=01 reset       | 01     | fifo50
    1 other    | 1 fifo50   | taken=1              |        | fifo51
    # Isolated CPUs come last, and there the creator's and the taken ones.
    012 other  | 012 other  | isolated=23          | 01 01  |
    012 other  | 2 fifo10   | isolated=23          | 01 01 01 012 | other
    02 other   | 0 other    | isolated=23 taken=2  |        |
    02 other   | 2 other    | isolated=23 taken=0  | 01     |
    23 other   | 23 other   | isolated=23          | 01     |
    23 other   | 2 fifo10   | isolated=23          | 01 3 23 | other
    23 other   | 2 other    | isolated=23 taken=3  | 01     |
    3 fifo10   | 3 fifo10   | isolated=23          | 01     | fifo11 other
    # Under a filter, only a creator that has changed its own scheduling shows that the calls are safe.
    01 fifo10  | 01 fifo10  | sandbox              |        |
    23 other   | 23 other   | sandbox isolated=23  |        |
    01 other   | 1 fifo10   | sandbox              | 0> 01  | other
    01 other   | 01 other   | sandbox cpus=0       | 0      |
    # Settings.
    01 other   | 1 fifo10   | inherit              |        |
    01 other   | 1 fifo10   | inherit cpus=0       | 0      |
    01 other   | 1 fifo10   | cpus=1               |        | other
    01 other   | 01 other   | cpus=01              |        |
    01 other   | 1 fifo10   | priority=20          | 0> 01  | fifo20
    01 fifo10  | 01 fifo10  | priority=10          |        |
";

fn cpus(digits: &str) -> Cpus {
    digits.bytes().map(|digit| usize::from(digit - b'0')).collect()
}

fn policy(text: &str) -> Policy {
    let (name, priority) = text.split_at(text.find(char::is_numeric).unwrap_or(text.len()));
    match name {
        "other" => Policy::Ordinary,
        "batch" => Policy::Batch,
        "idle" => Policy::Idle,
        "fifo" => Policy::Fifo(priority.parse().unwrap()),
        "rr" => Policy::RoundRobin(priority.parse().unwrap()),
        "deadline" => Policy::Deadline,
        other => panic!("{other}"),
    }
}

fn place(text: &str) -> Place {
    let (digits, name) = text.split_once(' ').unwrap();
    Place { cpus: cpus(digits), policy: policy(name) }
}

fn situation(start: &str, creator: &str, facts: &str) -> (Layout, Settings) {
    let mut layout = Layout { start: place(start), creator: place(creator), ..Layout::default() };
    let mut settings = Settings::default();
    for fact in facts.split_whitespace() {
        match fact.split_once('=').unwrap_or((fact, "")) {
            ("isolated", digits) => layout.isolated = cpus(digits),
            ("taken", digits) => layout.taken = cpus(digits),
            ("reset", _) => layout.resets_policy = true,
            ("sandbox", _) => layout.is_sandboxed = true,
            ("cpus", digits) => settings.cpus = Some(cpus(digits)),
            ("priority", number) => settings.priority = number.parse().ok(),
            ("inherit", _) => settings.inherits = true,
            other => panic!("{other:?}"),
        }
    }
    layout.housekeeping = &cpus("0123") - &layout.isolated;
    (layout, settings)
}

#[test]
fn each_layout_gets_its_plan() {
    for row in TABLE.lines().map(str::trim).filter(|row| row.contains('|')) {
        let columns: Vec<_> = row.split('|').map(str::trim).collect();
        let (layout, settings) = situation(columns[0], columns[1], columns[2]);
        let detour = columns[3].split_once('>');
        let expected = Plan {
            detour: detour.map(|(digits, _)| cpus(digits)),
            cpus: detour
                .map_or(columns[3], |(_, rest)| rest)
                .split_whitespace()
                .map(cpus)
                .collect(),
            policies: columns[4].split_whitespace().map(policy).collect(),
        };
        assert_eq!(plan(&layout, &settings), expected, "{row}");
    }
}

#[test]
fn a_thread_beside_its_creator_only_gets_ahead_of_a_fifo_one() {
    for (creator, facts, expected) in [
        ("1 other", "", vec![]),
        ("1 rr10", "", vec![]),
        ("1 fifo10", "", vec![Policy::Fifo(11)]),
        ("1 fifo10", "reset", vec![Policy::Fifo(11)]),
        ("1 fifo10", "inherit", vec![]),
        ("01 fifo10", "sandbox", vec![]),
    ] {
        let (layout, settings) = situation("01 fifo10", creator, facts);
        let expected = Plan { policies: expected, ..Plan::default() };
        assert_eq!(plan_beside_creator(&layout, &settings), expected, "{creator} {facts}");
    }
}

#[test]
fn a_thread_starves_only_behind_a_spinner_on_its_only_cpu() {
    for (spinner, thread, expected) in [
        ("1 fifo10", "1 other", true),
        ("01 rr10", "1 idle", true),
        ("01 deadline", "1 fifo99", true),
        ("1 fifo10", "1 rr10", true),
        ("1 rr10", "1 rr10", false),
        ("1 fifo10", "1 fifo11", false),
        ("1 fifo10", "01 other", false),
        ("0 fifo10", "1 other", false),
        ("1 other", "1 other", false),
    ] {
        assert_eq!(can_starve(&place(spinner), &place(thread)), expected, "{spinner}; {thread}");
    }
}

#[test]
fn the_kernel_moves_no_thread_to_or_from_an_isolated_cpu() {
    let from = |last| reachable(cpus("123"), last, &cpus("23"));
    assert_eq!([Some(1), Some(2), Some(0), None].map(from), ["1", "2", "123", "123"].map(cpus));
}
