//! Values of the size and the kind that Kubernetes stores.

use std::sync::LazyLock;

use quorate_sim_world::rng::Rng;

/// Text that all pods share, as real ones share their field names. By itself it can hardly be compressed.
static COMMON: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut rng = Rng::new(0, "pods");
    (0..20_000).map(|_| b'a' + rng.below(26) as u8).collect()
});

/// Appends 4 to 20 kB to `value`. One value in five is random, as if Kubernetes had encrypted it.
pub fn like_a_pod(rng: &mut Rng, mut value: Vec<u8>) -> Vec<u8> {
    let start = value.len();
    value.extend_from_slice(&COMMON[..rng.between(4000, 20_000) as usize]);
    if rng.percent(20) {
        rng.fill(&mut value[start..]);
    } else {
        value[start..].chunks_exact_mut(500).for_each(|field| rng.fill(&mut field[..16]));
    }
    value
}
