//! The effect of a node's settings on its links.

use crate::federation::Federation;
use crate::{advance, in_paused_time};

#[test]
fn setting_makes_a_fast_link_metered() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(1).await;
        federation.stop(0).await;
        federation.is_metered = true;
        federation.start(0).await;
        advance(2).await;

        let mesh = federation.node(0).desk().topology().await.unwrap();
        assert_eq!(mesh.links[0].cost, "metered");
    });
}
