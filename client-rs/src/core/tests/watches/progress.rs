//! A watch never repeats a request without progress in silence.

use super::*;

impl Rig {
    /// Answers the next attempt, which must begin at `from`, and lets the pause after it pass.
    #[track_caller]
    fn attempt(&mut self, from: &WatchFrom, replies: &[Reply]) {
        let (sent, request) = self.take_watch();
        assert_eq!(&request.from, from);
        for reply in replies {
            self.answer(&sent, reply);
        }
        self.advance(ms(300));
    }
}

#[test]
fn a_step_that_is_always_cut_off_is_replaced_by_a_whole_state_that_includes_it() {
    let mut rig = Rig::new();
    let watch = rig.watch(everything(), &Begin::Now);
    rig.attempt(&WatchFrom::Now, &[events(&[], 7, false), end(WatchEndReason::Continue)]);
    for _ in 0..3 {
        rig.attempt(&after(7), &[events(&[9], 8, true), end(WatchEndReason::TooSlow)]);
    }
    rig.attempt(&WatchFrom::State, &[page(5, true, &["old"], false), events(&[6], 6, false)]);
    let newer = WatchFrom::Page { cursor: cursor(0, 9), after: Vec::new() };
    rig.attempt(&newer, &[page(9, false, &["part"], false)]);
    rig.attempt(&WatchFrom::State, &[page(9, true, &["a"], false), events(&[10], 10, false)]);
    assert_eq!(rig.items(watch), ["at 7", "state 9 true true a", "10x1"]);
}

#[test]
fn attempts_that_end_without_progress_are_reported() {
    let mut rig = Rig::new();
    let watch = rig.watch(key(), &Begin::State);
    for _ in 0..20 {
        rig.attempt(&WatchFrom::State, &[end(WatchEndReason::TooSlow)]);
    }
    assert_eq!(rig.items(watch), ["no_quorum"]);
}

#[test]
fn a_slow_user_asks_for_the_next_page_before_the_node_forgets_the_state() {
    let mut rig = Rig::new();
    let watch = rig.watch(everything(), &Begin::State);
    let is_watch = |request: &Request| matches!(request, Request::Watch(_));
    let key = "k".repeat(512);
    while let Some(sent) = rig.find(is_watch) {
        rig.answer(&sent, &page(7, false, &[key.as_str(); 90], true));
        rig.answer(&sent, &end(WatchEndReason::Continue));
    }
    rig.advance(ms(2_000));
    assert!(rig.core.take_item(rig.now, watch).is_some());
    rig.turn();
    assert!(rig.find(is_watch).is_some());
}
