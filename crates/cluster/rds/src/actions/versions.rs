//! `DescribeDBEngineVersions`.

use serde_json::{Value, json};

use super::listing::{self, Listing};
use super::{Action, action};
use crate::model::engines;
use crate::model::state::State;
use crate::{Params, Result};

pub(super) const ACTIONS: &[Action] = &[action(
    "DescribeDBEngineVersions",
    list,
    &["Engine EngineVersion DBParameterGroupFamily DefaultOnly IncludeAll", listing::PARAMETERS],
)];

const LISTING: Listing = Listing {
    name: "DBEngineVersions",
    order: &["Engine", "EngineVersion"],
    filters: &[
        ("db-parameter-group-family", "DBParameterGroupFamily"),
        ("engine", "Engine"),
        ("engine-version", "EngineVersion"),
        ("status", "Status"),
    ],
};

fn list(state: &State<'_>, params: &Params) -> Result<Value> {
    let all = engines::installed(state.control)?.into_iter().map(|engine| {
        json!({
            "Engine": engines::name(&engine),
            "EngineVersion": engine.version,
            "MajorEngineVersion": engine.version,
            "DBParameterGroupFamily": engines::family(&engine),
            "DBEngineDescription": format!("Sixfold ({})", engine.name),
            "DBEngineVersionDescription": engine.to_string(),
            "SupportedEngineModes": ["provisioned"],
            "Status": "available",
        })
    });
    let fields = ["Engine", "EngineVersion", "DBParameterGroupFamily"];
    let mut chosen: Vec<Value> =
        all.filter(|item| listing::matches(params, item, &fields)).collect();
    if params.is_set("DefaultOnly")? {
        chosen.dedup_by_key(|item| item["Engine"].clone());
    }
    LISTING.page(params, chosen)
}
