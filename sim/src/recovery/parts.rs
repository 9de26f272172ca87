//! Twelve keys are deleted one by one, with a compaction after the fourth and a creation after the eighth. The parts must be
//! listed and joined. A plan that was shown must not grow, and must respect what clients have deleted since.

use quorate_proto::etcdserverpb::{CompactionRequest, InternalRaftRequest};
use quorate_undelete::{Deletions, Fate, Past as _, Plan, Rules, Wanted, Written};

use super::scene::{Scene, app, key, text};
use crate::scripted::verdict::{Verdict, same};

pub async fn play(scene: &Scene) -> Verdict {
    let (live, keys) = (&scene.live, app());
    for number in 0..12 {
        scene.set(key(number), Some("old")).await?;
    }
    for number in 0..12 {
        scene.set(key(number), None).await?;
        if number == 3 {
            let compaction = Some(CompactionRequest { revision: 17, physical: false });
            scene.propose(InternalRaftRequest { compaction, ..Default::default() }).await?;
        } else if number == 7 {
            scene.set("app/new", Some("new")).await?;
        }
    }
    scene.set(key(11), Some("newer")).await?;
    let read = async || Deletions::read(live, &keys, live.span(&keys).await.map_err(text)?).await.map_err(text);
    let seen = read().await?;
    let listed: Vec<_> = seen.list().iter().map(|it| (it.first, it.last, seen.may_begin_earlier(it))).collect();
    same("the deletions", listed, [(18, 21, true), (23, 26, true)])?;

    let plan = async || {
        let joined = read().await?.between(18, 26).ok_or("the deletions cannot be joined")?;
        let rules = Rules { overwrites: true, ..Rules::default() };
        Plan::make(live, live, &keys, Wanted::Before(&joined), rules).await.map_err(text)
    };
    let (shown_at, shown) = (live.header(&keys).await.map_err(text)?.revision, plan().await?);
    for (key, value) in [("app/lock", Some("held")), ("app/lock", None), ("app/10", Some("since"))] {
        scene.set(key, value).await?;
    }
    let (mut pinned, mut written) = (plan().await?, Written::default());
    pinned.keep_to(live, shown_at).await.map_err(text)?;
    same("the pinned plan", (pinned.digest(), pinned.keys[6].fate), (shown.digest(), Fate::Changed))?;
    for value in [Some("brief"), None] {
        scene.set(key(4), value).await?;
    }
    pinned.respect_deletions(live, &keys, shown_at, &mut written).await.map_err(text)?;
    pinned.write(live, &mut written).await.map_err(text)?;
    same("the written and the changed keys", (written.keys, written.changed), (6, 1))?;
    let found: Vec<_> = scene.present(&keys).await?.into_values().map(|pair| pair.value).collect();
    same("the values", found, ["old", "old", "old", "old", "old", "since", "old", "new"])?;

    scene.set(key(5), None).await?;
    same("what was deleted again", pinned.deleted_again(live, written).await.map_err(text)?, [&key(5)])
}
