//! Waiting means the same in every library and on the command line, whichever call is used.
//!
//! The cases of a test run at the same time, each on keys of its own.

use std::time::Duration;

use leasehold_harness::bare::until;
use leasehold_harness::cluster::{PATIENCE, Spec};

use super::driver::{Call, Driver, Language};
use super::scene::{LONG_TTL, Rival, Scene, one_node};

const TTL: Duration = Duration::from_secs(3);

/// One kind of request, in every language and way that offers it.
struct Case {
    options: &'static str,
    /// Keys, and the clients that will ask for them.
    clients: Vec<(String, Call)>,
    requests: Vec<Call>,
}

impl Case {
    /// Connects, but does not ask yet.
    fn free(scene: &Scene, name: &str, options: &'static str) -> Self {
        Self::with_ttl(scene, name, options, TTL)
    }

    fn with_ttl(scene: &Scene, name: &str, options: &'static str, ttl: Duration) -> Self {
        let mut clients = Vec::new();
        for driver in &scene.drivers {
            let language = driver.language;
            let is_always_patient =
                matches!(language, Language::Java | Language::Go | Language::Shell);
            if is_always_patient && options.contains("patient=0") {
                continue;
            }
            for way in language.ways() {
                let client = scene.connect(driver, ttl, &format!("way={way}"));
                clients.push((format!("{name}/{language:?}/{way}"), client));
            }
        }
        Self { options, clients, requests: Vec::new() }
    }

    /// The same for keys that the rival holds.
    fn held(scene: &Scene, name: &str, options: &'static str) -> Self {
        let case = Self::free(scene, name, options);
        case.keys().for_each(|key| _ = scene.rival.lock(key));
        case
    }

    fn keys(&self) -> impl Iterator<Item = &str> {
        self.clients.iter().map(|(key, _)| key.as_str())
    }

    fn ask(mut self) -> Self {
        self.requests = self.clients.iter().map(|(key, it)| it.lock(key, self.options)).collect();
        self
    }

    fn enqueue(self, rival: &Rival) -> Self {
        let case = self.ask();
        for (key, request) in case.keys().zip(&case.requests) {
            until(&format!("{key} waits"), || !request.is_pending() || rival.waiters(key) == 1);
        }
        case
    }

    #[track_caller]
    fn gives(&self, expected: &[&str]) {
        self.requests.iter().for_each(|request| request.gives(expected));
    }

    #[track_caller]
    fn is_granted(&self) {
        self.requests.iter().for_each(|request| _ = request.number());
    }
}

fn with_command_line(spec: Spec) -> Scene {
    let mut scene = Scene::new(spec);
    scene.drivers.extend(Driver::start(Language::Shell));
    scene
}

#[test]
#[ignore = "external"]
fn a_wait_ends_at_its_limit() {
    let scene = with_command_line(one_node());
    // Long enough to be queued on a slow disk.
    let limit = Case::held(&scene, "limit", "wait=8000").enqueue(&scene.rival);
    Case::free(&scene, "zero-free", "wait=0").ask().is_granted();
    Case::held(&scene, "zero-held", "wait=0").ask().gives(&["taken"]);
    limit.gives(&["taken", "deadline"]);
}

#[test]
#[ignore = "external"]
fn a_paused_waiter_queues_again_if_it_is_patient() {
    let scene = with_command_line(one_node());
    let rival = &scene.rival;
    let at_grant = Case::held(&scene, "at-grant", "wait=3600000").enqueue(rival);
    let in_queue = Case::held(&scene, "in-queue", "").enqueue(rival);
    let impatient = Case::held(&scene, "impatient", "patient=0").enqueue(rival);
    let paused = scene.pause_programs();
    at_grant.keys().for_each(|key| rival.release(key));
    at_grant.keys().for_each(|key| rival.await_free(key));
    for (key, client) in in_queue.clients.iter().chain(&impatient.clients) {
        // A gateway keeps its caller's place.
        rival.await_waiters(key, (client.driver.language == Language::Go).into());
    }
    drop(paused);
    in_queue.keys().chain(impatient.keys()).for_each(|key| rival.release(key));

    at_grant.is_granted();
    in_queue.is_granted();
    for request in &impatient.requests {
        match request.driver.language {
            // Its default outlasts pauses.
            Language::Python => _ = request.number(),
            _ => request.gives(&["lost"]),
        }
    }
}

#[test]
#[ignore = "external"]
fn a_waiter_that_is_paused_past_its_limit_gives_the_grant_back() {
    const LIMIT: Duration = Duration::from_secs(8);
    let scene = with_command_line(one_node());
    let rival = &scene.rival;
    let cases = [("patient", "wait=8000"), ("impatient", "wait=8000 patient=0")];
    let cases = cases.map(|(name, options)| Case::with_ttl(&scene, name, options, LONG_TTL));
    let keys: Vec<_> = cases.iter().flat_map(Case::keys).map(str::to_owned).collect();
    for key in &keys {
        rival.lock(key);
    }
    let cases = cases.map(|case| case.enqueue(rival));
    let paused = scene.pause_programs();
    std::thread::sleep(LIMIT);
    for key in &keys {
        rival.release(key);
    }
    drop(paused);
    for case in &cases {
        case.gives(&["taken", "deadline"]);
    }
    for key in &keys {
        rival.await_free(key);
    }
}

fn in_an_outage(dead: &[u64]) {
    let mut scene = with_command_line(Spec::default());
    let during = [
        Case::free(&scene, "at-start", ""),
        Case::free(&scene, "at-start-impatient", "patient=0"),
        Case::free(&scene, "limit", "wait=3000"),
        Case::free(&scene, "limit-impatient", "wait=3000 patient=0"),
    ];
    let before = [
        Case::held(&scene, "in-queue", "wait=3600000"),
        Case::held(&scene, "in-queue-impatient", "patient=0"),
        Case::held(&scene, "limit-in-queue", "wait=3000"),
    ];
    let [in_queue, in_queue_impatient, limit_in_queue] = before.map(|it| it.enqueue(&scene.rival));
    let (cluster, rival) = (&mut scene.servers.cluster, &scene.rival);
    for node in dead {
        cluster.kill(*node).expect("it runs");
    }
    let [at_start, at_start_impatient, limit, limit_impatient] = during.map(Case::ask);

    limit.gives(&["away", "deadline"]);
    // On a slow machine, the limit may be over before the outage begins.
    limit_in_queue.gives(&["away", "deadline", "taken"]);
    // These give up after their limit and the call timeout, when every lease has been given up too.
    limit_impatient.requests.iter().for_each(Call::assert_pending);
    limit_impatient.gives(&["away"]);
    at_start_impatient.gives(&["away"]);
    in_queue_impatient.gives(&["lost"]);

    for node in dead {
        cluster.spawn(*node).expect("it starts again");
    }
    cluster.wait_ready(PATIENCE).expect("it recovers");
    in_queue.keys().chain(limit_in_queue.keys()).for_each(|key| rival.release(key));
    in_queue.is_granted();
    at_start.is_granted();
    limit.keys().chain(limit_in_queue.keys()).for_each(|key| rival.await_free(key));
}

#[test]
#[ignore = "external"]
fn waiters_outlast_the_loss_of_the_majority() {
    in_an_outage(&[1, 2]);
}

#[test]
#[ignore = "external"]
fn waiters_outlast_the_loss_of_all_nodes() {
    in_an_outage(&[1, 2, 3]);
}
