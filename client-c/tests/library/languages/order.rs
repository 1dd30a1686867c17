//! Whoever asks first gets the key first (G4).

use std::thread::sleep;
use std::time::Duration;

use super::scene::{LONG_TTL, SHORT_TTL, Scene, User, one_node};

#[test]
#[ignore = "external"]
fn a_wait_longer_than_the_ttl_keeps_its_place_and_gets_a_valid_lock() {
    let scene = Scene::new(one_node());
    let users = scene.users(SHORT_TTL, "");
    sleep(SHORT_TTL / 2);
    let queue_behind =
        |user: &User| scene.connect(&user.client.driver, LONG_TTL, "").lock(&user.wanted_key, "");
    let later: Vec<_> = users.iter().map(queue_behind).collect();
    sleep(SHORT_TTL * 3 / 4);
    for (user, later) in users.iter().zip(later) {
        scene.rival.await_waiters(&user.wanted_key, 2);
        scene.rival.release(&user.wanted_key);
        let token = user.wait.number();
        let remaining = Duration::from_nanos(user.wait.ask("check").number());
        assert!(!remaining.is_zero() && remaining < SHORT_TTL, "{remaining:?}");
        later.assert_pending();
        user.wait.ask("release").gives(&["ok"]);
        assert!(later.number() > token);
        user.assert_holds(&scene.rival);
    }
}

#[test]
#[ignore = "external"]
fn no_reader_overtakes_a_waiting_writer_of_the_same_client() {
    let scene = Scene::new(one_node());
    for driver in &scene.drivers {
        let (client, key) = (scene.connect(driver, LONG_TTL, ""), format!("{:?}", driver.language));
        let reader = client.lock(&key, "shared=1");
        reader.number();
        let writer = client.lock(&key, "");
        scene.rival.await_waiters(&key, 1);
        assert!(!scene.rival.try_share(&key), "{key}");
        let later_reader = client.lock(&key, "shared=1");
        client.lock(&key, "shared=1 wait=0").gives(&["taken"]);

        reader.ask("release").gives(&["ok"]);
        let token = writer.number();
        later_reader.assert_pending();
        writer.ask("release").gives(&["ok"]);
        assert!(later_reader.number() > token, "{later_reader}");
    }
}
