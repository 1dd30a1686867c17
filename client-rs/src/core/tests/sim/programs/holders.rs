//! What tasks do beside their work: they change their locks, and watch who else wants them.

use leasehold_protocol::ids::{Mode, Revision};

use super::Program;
use super::judge::Rule;
use super::plan::{Feature, pick};
use crate::core::watch::{Begin, Item, Target};
use crate::core::{Intent, WatchId};

impl Program {
    /// Changes the mode or the value of a task's last hold, perhaps several times in a row.
    pub(super) fn change_hold(&mut self, index: usize) {
        let task = &self.tasks[index];
        let (process, hold) = (task.process, task.holds.last().expect("it works").clone());
        while self.happens(Feature::Changes, 35) {
            let intents =
                [Intent::Mode(Mode::SHARED), Intent::Mode(Mode::EXCLUSIVE), Intent::Value(vec![7])];
            let intent = pick(&mut self.sim.rng, &intents);
            self.judge.trace(format_args!("task {index} changes {:?}: {intent:?}", hold.op));
            if self.call(process, |core, now| core.change(now, hold.op, intent)).is_ok() {
                self.judge.count("change");
            }
        }
        if self.happens(Feature::Changes, 10) {
            // A hold that has ended is refused, which the task need not know.
            drop(self.call(process, |core, now| core.renew(now, hold.op)));
        }
    }

    /// Watches the key of a task's last hold until the work ends, as the holder of a kept lock does.
    pub(super) fn watch_hold(&mut self, index: usize) {
        if self.tasks[index].watch.is_some() || !self.happens(Feature::Watches, 40) {
            return;
        }
        let task = &self.tasks[index];
        let hold = task.holds.last().expect("it works");
        let (op, key) = (hold.op, hold.wish.keys[0].clone().into_bytes());
        let (watch, is_wanted) = self.call(task.process, |core, now| {
            let target = Target { prefix: false, key: key.clone() };
            let watch = core.watch(now, target, &Begin::Kept).expect("there is room");
            (watch, core.poll_local_queue(op, &key, watch))
        });
        self.sim.recording.note(self.sim.now, format_args!("{op:?} is wanted: {is_wanted}"));
        self.tasks[index].watch = Some((watch, Revision(0)));
    }

    pub(super) fn end_watch(&mut self, index: usize) {
        if let Some((watch, _)) = self.tasks[index].watch.take() {
            self.call(self.tasks[index].process, |core, now| core.unwatch(now, watch));
        }
    }

    pub(super) fn take_items(&mut self, process: usize, watch: WatchId) {
        let is_owner =
            |index: &usize| self.tasks[*index].watch.is_some_and(|(own, _)| own == watch);
        let Some(index) = self.tasks_of(process).into_iter().find(is_owner) else { return };
        while let Some(Ok(item)) = self.call(process, |core, now| core.take_item(now, watch)) {
            self.sim.recording.note(self.sim.now, format_args!("{item:?}"));
            let (Item::Change { revision, .. } | Item::State { revision, .. }) = item else {
                continue;
            };
            let (_, last) = self.tasks[index].watch.replace((watch, revision)).expect("just found");
            let is_in_order = last < revision || matches!(item, Item::State { .. });
            self.judge.demand(is_in_order, Rule::WatchesAscend, format_args!("{item:?}"));
            self.judge.count("watched item");
        }
    }
}
