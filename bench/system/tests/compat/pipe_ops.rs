//! Requests, replies and events of `leasehold pipe`.

use leasehold_harness::bare::until;
use leasehold_harness::cluster::Cluster;
use leasehold_harness::process::beside_others;
use serde_json::{Value, json};

use crate::listing::Listing;
use crate::run::{run, start_cluster};
use leasehold_harness::pipe::Pipe;

/// Two sessions, and the list of what they were told.
struct Script {
    listing: Listing,
    own: Pipe,
    other: Pipe,
}

impl Script {
    /// Sends a request, and lists the reply under it.
    fn ask(&mut self, request: &str) -> Value {
        self.ask_with(request, &json!({}))
    }

    /// The same, with further fields whose values differ from run to run.
    fn ask_with(&mut self, request: &str, variable: &Value) -> Value {
        let mut whole = parse(request);
        let mut subject = request.to_owned();
        for (name, value) in variable.as_object().expect("an object") {
            whole[name] = value.clone();
            subject = format!("{subject} with {name}");
        }
        let reply = self.own.ask(whole);
        self.listing.add_json(&subject, &reply);
        reply
    }

    /// Waits for an event, and lists it.
    fn event(&mut self, name: &str) {
        self.listing.add_json("events", &self.own.news(name));
    }

    fn holds(&mut self) {
        let hold = self.ask(
            r#"{"op":"acquire","key":"a","wait_ms":9000,"value":"v","release_requests":true}"#,
        );
        let token = json!({ "token": hold["token"] });
        self.ask_with(r#"{"op":"set_value","key":"a","value":"w"}"#, &token);
        self.ask_with(r#"{"op":"renew","key":"a"}"#, &token);
        self.ask_with(r#"{"op":"remaining","key":"a"}"#, &token);
        self.ask_with(r#"{"op":"request_release","key":"a","why":"x","within_ms":9}"#, &token);
        self.event("release_requested");
        self.ask(r#"{"op":"acquire","key":"a","wait_ms":0}"#);
        self.ask(r#"{"op":"release","key":"a","token":1}"#);
        self.ask(r#"{"op":"why","key":"a"}"#);
        self.ask_with(r#"{"op":"mode","key":"a","mode":"shared"}"#, &token);
        self.ask_with(r#"{"op":"release","key":"a"}"#, &token);
        self.ask(r#"{"op":"acquire","key":"b","mode":"shared","reentrant":true}"#);
        self.ask(r#"{"op":"acquire","key":"pool","permits":2,"limit":3}"#);
        self.ask(r#"{"op":"set_limit","key":"pool","limit":4}"#);

        let all = self.ask(concat!(
            r#"{"op":"acquire_all","keys":["c",{"key":"d","mode":"shared"},"#,
            r#"{"key":"e","permits":1,"limit":2}],"wait_ms":9000,"value":"v","#,
            r#""lock_delay_ms":1,"release_requests":true,"places":true}"#
        ));
        self.ask_with(r#"{"op":"release_all","key":"c"}"#, &json!({ "token": all["token"] }));
        self.ask(concat!(
            r#"{"op":"acquire_each","keys":["f","g"],"wait_ms":9000,"value":"v","#,
            r#""lock_delay_ms":1,"release_requests":true}"#
        ));

        let hold = self.ask(r#"{"op":"acquire","key":"h","ttl_ms":60000}"#);
        let token = json!({ "token": hold["token"] });
        let handed = self.ask_with(r#"{"op":"hand_over","key":"h"}"#, &token);
        self.ask_with(r#"{"op":"take_over"}"#, &json!({ "handover": handed["handover"] }));
    }

    fn waits(&mut self) {
        self.other.done(json!({ "op": "acquire", "key": "taken" }));
        self.ask(r#"{"op":"acquire","key":"taken","wait_ms":0}"#);
        let request = r#"{"op":"acquire","key":"taken","places":true}"#;
        let id = self.own.send(parse(request));
        self.event("place");
        self.ask_with(r#"{"op":"place"}"#, &json!({ "target": id }));
        self.ask(r#"{"op":"get","key":"taken","holders_after":0,"stale":true}"#);
        self.ask_with(r#"{"op":"cancel"}"#, &json!({ "target": id }));
        self.listing.add_json(request, &self.own.reply(id));
        self.ask(r#"{"op":"force_release","key":"taken","why":"x","token":1}"#);
        self.ask(r#"{"op":"force_release","key":"taken","why":"x"}"#);
        self.ask(r#"{"op":"force_release","key":"taken","why":"x","now":true}"#);
    }

    fn elections(&mut self) {
        self.ask(r#"{"op":"observe","name":"chief"}"#);
        self.event("vacant");
        let term = self.ask(concat!(
            r#"{"op":"campaign","name":"chief","value":"v","wait_ms":9000,"lock_delay_ms":1,"#,
            r#""release_requests":true,"places":true}"#
        ));
        self.event("leader");
        let token = json!({ "token": term["token"] });
        self.ask_with(r#"{"op":"proclaim","name":"chief","value":"w"}"#, &token);
        self.ask(r#"{"op":"leader","name":"chief"}"#);
        self.ask_with(r#"{"op":"resign","name":"chief"}"#, &token);
        self.ask(r#"{"op":"leader","name":"nobody"}"#);
        self.ask(r#"{"op":"unobserve","name":"chief"}"#);
    }

    fn operations(&mut self, cluster: &Cluster) {
        self.ask(r#"{"op":"ls","prefix":"p","after":"pa","limit":5,"stale":false}"#);
        self.ask(r#"{"op":"sessions","shard":0,"after":0,"limit":5}"#);
        self.ask(r#"{"op":"status"}"#);
        self.ask(r#"{"op":"members"}"#);
        self.ask(r#"{"op":"member_abort","operation":1}"#);
        self.ask(r#"{"op":"transfer_leader","shard":0,"to":1}"#);
        self.ask(r#"{"op":"spread_leaders"}"#);
        let place = json!({ "place": cluster.path().join("backup") });
        self.ask_with(r#"{"op":"backup_create"}"#, &place);
        self.ask_with(r#"{"op":"backup_verify"}"#, &place);
        self.ask(r#"{"op":"no_such_op"}"#);
    }

    /// Waits until the hold of `lost`, which nobody renews, has expired.
    fn loss(&mut self) {
        self.event("at_risk");
        self.event("lost");
        let get = json!({ "op": "get", "key": "lost" });
        until("a lock-delay", || self.other.done(get.clone())["delays_total"] == 1);
        self.ask(r#"{"op":"get","key":"lost"}"#);
        self.ask(r#"{"op":"acquire","key":"lost","wait_ms":0}"#);
    }

    /// Lists all changes that a watch has reported, and cancels it.
    fn changes(&mut self, watch: u64) {
        self.other.done(json!({ "op": "acquire", "key": "last" }));
        loop {
            let line = self.own.news("change");
            self.listing.add_json("events", &line);
            if line["events"].as_array().into_iter().flatten().any(|event| event["key"] == "last") {
                break;
            }
        }
        self.own.done(json!({ "op": "cancel", "target": watch }));
        self.listing.add_json("a cancelled watch", &self.own.reply(watch));
    }
}

fn parse(request: &str) -> Value {
    serde_json::from_str(request).expect("JSON")
}

#[test]
fn the_pipe_answers_as_before() {
    let _slot = beside_others();
    let cluster = start_cluster(1);
    let [own, other] = [(); 2].map(|()| Pipe::with_options(&cluster, &[1], &["--ttl=1m"]));
    let mut script = Script { listing: Listing::default(), own, other };
    let without_input = run(crate::commands::leasehold(&cluster, "pipe"));
    script.listing.add_output("without input", &without_input);

    script.other.done(json!({ "op": "acquire", "key": "first" }));
    let watch = script.own.send(json!({ "op": "watch", "prefix": "", "from": "state" }));
    script.event("state");
    script.ask(r#"{"op":"acquire","key":"lost","ttl_ms":3000,"lock_delay_ms":60000}"#);
    script.holds();
    script.waits();
    script.elections();
    script.operations(&cluster);
    script.loss();
    script.changes(watch);
    script.listing.check("pipe");
}
