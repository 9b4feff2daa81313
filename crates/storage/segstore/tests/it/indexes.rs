//! The indexes of page files stay within their share of memory (S41).

use bytes::Bytes;
use env::MemDisk;
use segstore::Options;
use types::Lsn;
use wire::Change;

use crate::common::*;

#[test]
fn indexes_are_dropped_and_read_again() {
    const PAGES: u64 = 2000;
    const LIMIT: u64 = 128 << 10;
    let store = create(&MemDisk::new(), Options { flush_bytes: 32 << 10, ..small() });
    store.limit_indexes(LIMIT);
    let mut model = Model::new();
    let put = |number| (vec![Change::Put(key(number), noise(number, PAGE))], Bytes::new());
    for first in (0..PAGES).step_by(20) {
        let batch = model.batch((first..first + 20).map(put).collect());
        store.append(&[batch_entry(batch)]).expect("appends");
        model.settle(Lsn::MAX);
        store.advance(SEGMENT, &model.report());
        work_off(&store);
    }
    assert!(store.stats().files >= 8);
    model.check(&store, PAGES, &[Lsn::MAX]);
    let read = |page| drop(store.read_page(SEGMENT, &key(page), Lsn::MAX));
    for page in 0..PAGES {
        read(page);
        assert!(store.index_stats().0 <= LIMIT, "at page {page}: {:?}", store.index_stats());
    }
    // One that is in use stays.
    read(0);
    let (_, loads) = store.index_stats();
    (0..100).for_each(|_| read(0));
    assert_eq!(store.index_stats().1, loads);
}
