//! `quire quota usage`: how much of their quotas clients use on each broker, and which are throttled.

use quire_client::Client;
use quire_client::quota::QuotaMeter;
use quire_command::advice;
use quire_command::cluster::quotas;
use quire_command::failure::Failure;
use quire_command::output::{self, Align, Palette, Table};
use serde_json::{Value, json};

use crate::json::millis;

pub(super) async fn run(client: &Client, json: bool) -> Result<(), Failure> {
    let usage = client.admin().quota_usage().await?;
    quotas::describe_gaps(&usage).iter().for_each(|gap| output::note(gap));
    if json {
        return usage.meters.iter().try_for_each(|meter| output::print_json(&meter_json(meter)));
    }
    if usage.meters.is_empty() {
        output::note(&format!("{}   see: {}", quotas::NO_METERS, advice!("quota list")));
        return Ok(());
    }
    let mut table = Table::new(&[
        ("USER", Align::Left),
        ("CLIENT ID", Align::Left),
        ("QUOTA", Align::Left),
        ("BROKER", Align::Right),
        ("USED", Align::Right),
        ("LIMIT", Align::Right),
        ("HELD BACK", Align::Right),
    ]);
    for meter in &usage.meters {
        let names =
            [&meter.user, &meter.client_id].map(|name| output::one_line(name.as_deref().unwrap_or("-")));
        let mut cells = Vec::from(names);
        cells.extend([quotas::kind_name(meter.kind).to_owned(), meter.broker.to_string()]);
        cells.extend(quotas::describe_amounts(meter));
        cells.push(quotas::describe_total(meter));
        cells.extend(quotas::describe_state(meter).map(str::to_owned));
        table.row(cells);
    }
    output::print(&table.render(Palette::stdout()))
}

fn meter_json(meter: &QuotaMeter) -> Value {
    json!({
        "broker": meter.broker.0,
        "user": meter.user,
        "client_id": meter.client_id,
        "quota": quotas::kind_name(meter.kind),
        "limit": meter.limit,
        "used": meter.used,
        "throttled": meter.is_throttled,
        "throttled_ms": millis(meter.throttled_time),
        "refused_connections": meter.refused_connections,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::assert_json;
    use quire_client::BrokerId;
    use quire_client::quota::QuotaKind;
    use std::time::Duration;

    #[test]
    fn json_keeps_its_fields() {
        let mut meter = QuotaMeter::new(BrokerId(1), QuotaKind::ConsumeBytes, 2);
        (meter.user, meter.client_id) = (Some("billing".into()), Some("client".into()));
        (meter.used, meter.refused_connections, meter.is_throttled) = (3, 4, true);
        meter.throttled_time = Duration::from_millis(5);
        assert_json("quota-usage", [meter_json(&meter)]);
    }
}
