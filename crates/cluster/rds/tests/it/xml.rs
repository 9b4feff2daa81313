//! Writing XML.

use rds::Error;
use rds::protocol::xml;
use serde_json::json;

#[test]
fn markup_stays_text_and_nulls_are_left_out() {
    let tag = json!({ "Key": "</Key>&", "Value": "a\r\0]]>" });
    let text = xml::response("List", &json!({ "TagList": [tag], "Marker": null }), "id");
    let expected = "<ListResult><TagList><Tag><Key>&lt;/Key&gt;&amp;</Key>\
                    <Value>a&#13;\u{fffd}]]&gt;</Value></Tag></TagList></ListResult>";
    assert!(text.contains(expected), "{text}");
    assert!(xml::error(&Error::value("<b>"), "id").contains("<Message>&lt;b&gt;</Message>"));
}
