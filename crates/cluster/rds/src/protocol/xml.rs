//! Responses as XML. Actions return JSON values with AWS's field names; a null is left out.

use serde_json::{Value, json};

use super::error::Error;

const NAMESPACE: &str = "http://rds.amazonaws.com/doc/2014-10-31/";

/// What the items of each list are called, unless that is `member`. `StatusInfos` depends on its parent.
const ITEMS: &[(&str, &str)] = &[
    ("AvailabilityZones", "AvailabilityZone"),
    ("Certificates", "Certificate"),
    ("DBClusterBacktracks", "DBClusterBacktrack"),
    ("DBClusterEndpoints", "DBClusterEndpointList"),
    ("DBClusterMembers", "DBClusterMember"),
    ("DBClusterParameterGroups", "DBClusterParameterGroup"),
    ("DBClusterSnapshotAttributes", "DBClusterSnapshotAttribute"),
    ("DBClusterSnapshots", "DBClusterSnapshot"),
    ("DBClusters", "DBCluster"),
    ("DBEngineVersions", "DBEngineVersion"),
    ("DBInstances", "DBInstance"),
    ("DBParameterGroups", "DBParameterGroup"),
    ("DBSubnetGroups", "DBSubnetGroup"),
    ("DescribeDBLogFiles", "DescribeDBLogFilesDetails"),
    ("EventCategories", "EventCategory"),
    ("Events", "Event"),
    ("GlobalClusterMembers", "GlobalClusterMember"),
    ("GlobalClusters", "GlobalClusterMember"),
    ("OrderableDBInstanceOptions", "OrderableDBInstanceOption"),
    ("Parameters", "Parameter"),
    ("Subnets", "Subnet"),
    ("TagList", "Tag"),
    ("ValidUpgradeTarget", "UpgradeTarget"),
];

/// Whether XML 1.0 can carry the character.
#[must_use]
pub fn is_allowed(c: char) -> bool {
    matches!(c, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..)
}

/// The response to a successful action, whose name must be a known one.
#[must_use]
pub fn response(action: &str, result: &Value, request_id: &str) -> String {
    let mut out = format!("<{action}Response xmlns=\"{NAMESPACE}\">");
    element(&mut out, "", &format!("{action}Result"), result);
    element(&mut out, "", "ResponseMetadata", &json!({ "RequestId": request_id }));
    out + &format!("</{action}Response>\n")
}

/// The response to any other request.
#[must_use]
pub fn error(error: &Error, request_id: &str) -> String {
    let fault = if error.status() < 500 { "Sender" } else { "Receiver" };
    let fields = json!({ "Type": fault, "Code": error.code, "Message": error.message });
    let mut out = format!("<ErrorResponse xmlns=\"{NAMESPACE}\">");
    element(&mut out, "", "Error", &fields);
    element(&mut out, "", "RequestId", &request_id.into());
    out + "</ErrorResponse>\n"
}

fn element(out: &mut String, parent: &str, name: &str, value: &Value) {
    if value.is_null() {
        return;
    }
    out.extend(["<", name, ">"]);
    match value {
        Value::Object(fields) => {
            fields.iter().for_each(|(own, field)| element(out, name, own, field))
        }
        Value::Array(items) => {
            let item = ITEMS.iter().find(|(list, _)| *list == name).map_or("member", |of| of.1);
            let item = if name == "StatusInfos" { &format!("{parent}StatusInfo") } else { item };
            items.iter().for_each(|value| element(out, name, item, value));
        }
        Value::String(text) => escape(out, text),
        plain => out.push_str(&plain.to_string()),
    }
    out.extend(["</", name, ">"]);
}

fn escape(out: &mut String, text: &str) {
    for c in text.chars() {
        match c {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            // A parser would turn it into a line feed.
            '\r' => out.push_str("&#13;"),
            c if is_allowed(c) => out.push(c),
            _ => out.push(char::REPLACEMENT_CHARACTER),
        }
    }
}
