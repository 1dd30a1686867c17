//! A wait for the first of four futures.
//!
//! openraft waits like this some twenty times for each log entry. Its own version nests three selects of
//! two, and moves the futures and their results at each level.

use std::pin::Pin;
use std::task::{Context, Poll};

use openraft_rt::Select4;

pin_project_lite::pin_project! {
    /// Polls the futures in this order.
    pub(super) struct FirstOfFour<A, B, C, D> {
        #[pin]
        pub(super) first: A,
        #[pin]
        pub(super) second: B,
        #[pin]
        pub(super) third: C,
        #[pin]
        pub(super) fourth: D,
    }
}

impl<A: Future, B: Future, C: Future, D: Future> Future for FirstOfFour<A, B, C, D> {
    type Output = Select4<A::Output, B::Output, C::Output, D::Output>;

    #[inline]
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let futures = self.project();
        if let Poll::Ready(output) = futures.first.poll(cx) {
            return Poll::Ready(Select4::First(output));
        }
        if let Poll::Ready(output) = futures.second.poll(cx) {
            return Poll::Ready(Select4::Second(output));
        }
        if let Poll::Ready(output) = futures.third.poll(cx) {
            return Poll::Ready(Select4::Third(output));
        }
        futures.fourth.poll(cx).map(Select4::Fourth)
    }
}
