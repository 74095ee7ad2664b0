//! The driver's side of the protocol in card/driver.py.

use std::collections::HashMap;
use std::sync::mpsc::{self, Receiver};

use serde_json::{Value, json};

pub type Result<T = Value> = std::result::Result<T, Box<dyn std::error::Error>>;
/// Disconnected at the end of the input.
pub type Input = Receiver<Value>;

/// The arguments of a job.
#[derive(Clone)]
pub struct Job(pub Value);

impl Job {
    pub fn text(&self, name: &str) -> &str {
        self.0[name].as_str().expect("the argument is text")
    }

    pub fn number(&self, name: &str) -> i64 {
        self.0[name].as_i64().expect("the argument is a number")
    }

    pub fn emit(&self, event: &str, data: Value) {
        println!("{}", json!({"id": self.0["id"], "event": event, "data": data}));
    }
}

pub fn serve(perform: fn(&Job, &Input) -> Result) -> Result<()> {
    let mut inputs = HashMap::new();
    for line in std::io::stdin().lines() {
        let message: Value = serde_json::from_str(&line?)?;
        let id = message["id"].as_u64();
        if message.get("do").is_some() {
            let (sender, input) = mpsc::channel();
            inputs.insert(id, sender);
            let job = Job(message);
            std::thread::spawn(move || match perform(&job, &input) {
                Ok(result) => job.emit("done", result),
                Err(error) => job.emit("failed", json!(error.to_string())),
            });
        } else if let Some(record) = message.get("record") {
            // A job that is gone has reported its failure.
            let _ = inputs[&id].send(record.clone());
        } else {
            inputs.remove(&id);
        }
    }
    Ok(())
}
