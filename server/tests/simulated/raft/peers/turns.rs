//! A busy link leaves its cores to other tasks in between.

use leasehold_server::env::MESSAGES_PER_TURN;

use super::*;

const CROWD: usize = 600;

/// Returns the most by which `count` grows at once, on its way to `CROWD`.
async fn largest_burst(count: impl Fn() -> usize) -> usize {
    let mut largest = 0;
    for _ in 0..100_000 {
        let before = count();
        if before == CROWD {
            return largest;
        }
        SimRt::sleep(Duration::from_micros(50)).await;
        largest = largest.max(count() - before);
    }
    panic!("it has reached only {}", count());
}

#[test]
fn forwarded_requests_and_their_answers_come_in_turns() {
    run(1, async {
        let (_net, one, two) = pair();
        ask(&one, 2).await.unwrap();
        two.echo.asked.take();
        let answered = Cell::new(0);
        let crowd = (0..CROWD).map(|_| async {
            ask_as(&one, 2, Class::Forward, TOGETHER).await.unwrap();
            answered.update(|count| count + 1);
        });
        let (_, requests, answers) = futures_util::future::join3(
            futures_util::future::join_all(crowd),
            largest_burst(|| two.echo.asked.borrow().len()),
            largest_burst(|| answered.get()),
        )
        .await;
        // The rest of one read can be followed at once by the first turn of the next.
        assert!(requests.max(answers) < 2 * MESSAGES_PER_TURN, "{requests}, {answers}");
    });
}
