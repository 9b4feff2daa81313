//! What an instance gets of its class.

use registry::sizes::{RESOURCES, Size, class_edits};

use super::*;

#[test]
fn a_class_goes_where_it_fits_and_waits_for_a_host_that_has_not_reported() {
    let mut world = World::new("0/24");
    world.create("main", None, &[]).expect("valid");
    let add = |world: &mut World, request: u64| {
        let options = class_edits("db.r6g.large", None).expect("a class").into();
        let spec =
            InstanceDefinition { name: format!("i{request}"), options, ..Default::default() };
        world.change(request, vec![ClusterUpdate::AddInstance(spec)]).expect("valid");
        let new = world.main().instances.last().expect("added");
        (new.listener.host.clone(), Size::of(new).map(|size| size.memory_bytes >> 30))
    };
    assert_eq!(add(&mut world, 1).1, None);
    for (host, gib) in [("a", 8_u64), ("b", 8), ("c", 24)] {
        let (key, value) =
            (format!("{RESOURCES}{host}"), serde_json::json!({ "memory_bytes": gib << 30 }));
        world.records.documents.insert(key.clone(), registry::Document { key, version: 1, value });
    }
    assert_eq!(add(&mut world, 2), ("c".to_owned(), Some(16)));
    assert_eq!(add(&mut world, 3).1, Some(4));
}
