//! Reads the advice of `status` as an operator would.

/// What the operator is told to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Replace(usize),
    /// Call the change of members off.
    Abort,
    /// Restore from the data of this node.
    Salvage(usize),
    RestoreBackup,
    /// Restart these nodes with an empty data directory.
    Empty(Vec<usize>),
    Bootstrap,
    StartMachines,
    Reopen,
}

impl Step {
    /// Returns the step that the output names, if any. `survivor` is a running node that has its data.
    pub(super) fn named_by(said: &str, survivor: Option<usize>) -> Option<Self> {
        let has = |text| said.contains(text);
        let first_after = |text| nodes_after(said, text).first().copied();
        Some(if has("CLOSED") && has("`leaseholdd reopen") {
            Self::Reopen
        } else if has("`leasehold member abort`") {
            Self::Abort
        } else if let Some(node) = first_after("keep the data of node ") {
            Self::Salvage(node)
        } else if has("with an empty data-dir, which ends all locks") && has("restart node ") {
            Self::Empty(nodes_after(said, "restart node "))
        } else if has("run `leaseholdd bootstrap`") {
            Self::Bootstrap
        } else if has("start new machines at their addresses") {
            Self::StartMachines
        } else if has("keep the data of the others") {
            Self::Salvage(survivor?)
        } else if has("restore a backup") || has("if their data is lost, see") {
            Self::RestoreBackup
        } else {
            Self::Replace(first_after("replace node ")?)
        })
    }
}

/// Returns the configured ids in the list that follows a text.
fn nodes_after(said: &str, text: &str) -> Vec<usize> {
    let (_, rest) = said.split_once(text).unwrap_or_default();
    let ids = rest.split(' ').map_while(|id| id.trim_end_matches([',', ':']).parse::<usize>().ok());
    ids.map(|id| id % 1_000).collect()
}
