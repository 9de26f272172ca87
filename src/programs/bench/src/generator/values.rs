//! The values of puts. No two are equal, because a store may compress neighbouring values together.

use std::ops::Range;
use std::sync::Arc;
use std::{fmt, iter};

use bytes::Bytes;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};

use super::pod::{self, DEPLOYMENTS, HEX, Identity};

/// Marks the places of a template that each pod fills with its own hexadecimal digits. No other text of a pod has it.
const ID_MARK: u8 = b'#';

/// Marks the places of a template that each put fills with new decimal digits.
const DIGIT_MARK: u8 = b'~';

/// Makes values of one kind and length. Clones share the templates.
#[derive(Clone)]
pub struct Values {
    bytes: usize,
    /// A template for each deployment; none for random values.
    templates: Arc<[Template]>,
}

impl fmt::Debug for Values {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Values").field("bytes", &self.bytes).field("templates", &self.templates.len()).finish()
    }
}

/// The text of a deployment's pods. Making a value from it takes one copy and a few hundred random digits.
struct Template {
    text: Vec<u8>,
    ids: Vec<Range<usize>>,
    digits: Vec<Range<usize>>,
}

impl Values {
    /// Values that cannot be compressed, as with encryption at rest.
    pub fn random(bytes: usize) -> Self {
        Self { bytes, templates: Arc::new([]) }
    }

    /// Values like the pods of Kubernetes. A key keeps its name and uid; times and addresses change with each put.
    pub fn pods(bytes: usize) -> Self {
        let (without, with_some) = (pod_text(0, 0).len(), pod_text(0, 30).len());
        let variables = bytes.saturating_sub(without) * 30 / (with_some - without);
        Self { bytes, templates: (0..DEPLOYMENTS).map(|number| Template::new(number, variables, bytes)).collect() }
    }

    /// The length of each value.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Makes a new value for key number `key`.
    pub fn make(&self, key: u64, rng: &mut ChaCha8Rng) -> Bytes {
        let Some(template) = self.templates.get((key % DEPLOYMENTS) as usize) else {
            let mut value = vec![0; self.bytes];
            rng.fill_bytes(&mut value);
            return value.into();
        };
        let mut value = template.text.clone();
        fill(&mut value, &template.ids, &mut ChaCha8Rng::seed_from_u64(key), |byte| HEX[usize::from(byte % 16)]);
        fill(&mut value, &template.digits, rng, |byte| b'0' + byte % 10);
        value.into()
    }
}

impl Template {
    fn new(deployment: u64, variables: usize, bytes: usize) -> Self {
        let mut texts = (variables..).step_by(3).map(|variables| pod_text(deployment, variables));
        let mut text = texts.find(|text| text.len() >= bytes).expect("each variable adds to the text");
        // The end has the status, and with it most of what differs between pods. So the beginning is cut off.
        text.drain(..text.len() - bytes);
        Self { ids: runs_of(ID_MARK, &text), digits: runs_of(DIGIT_MARK, &text), text }
    }
}

fn pod_text(deployment: u64, variables: usize) -> Vec<u8> {
    let marks = |mark: u8| move |count: usize| iter::repeat_n(char::from(mark), count).collect::<String>();
    let identity = &mut Identity { id: &mut marks(ID_MARK), digits: &mut marks(DIGIT_MARK) };
    let mut pod = pod::pod(deployment, variables, identity);
    pod::add_managed_fields(&mut pod, identity);
    pod.to_string().into_bytes()
}

/// The places where `text` has one or more of `mark`.
fn runs_of(mark: u8, text: &[u8]) -> Vec<Range<usize>> {
    let mut runs: Vec<Range<usize>> = Vec::new();
    for place in memchr::memchr_iter(mark, text) {
        match runs.last_mut() {
            Some(run) if run.end == place => run.end += 1,
            _ => runs.push(place..place + 1),
        }
    }
    runs
}

fn fill(value: &mut [u8], places: &[Range<usize>], rng: &mut ChaCha8Rng, to_digit: impl Fn(u8) -> u8) {
    for place in places {
        let part = &mut value[place.clone()];
        rng.fill_bytes(part);
        part.iter_mut().for_each(|byte| *byte = to_digit(*byte));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn differing(a: &[u8], b: &[u8]) -> usize {
        a.iter().zip(b).filter(|(a, b)| a != b).count()
    }

    #[test]
    fn values_have_their_length_and_do_not_repeat() {
        let rng = &mut ChaCha8Rng::seed_from_u64(1);
        for values in [Values::random(256), Values::pods(256), Values::pods(2000)] {
            let (first, second) = (values.make(7, rng), values.make(7, rng));
            assert_eq!((first.len(), second.len()), (values.bytes(), values.bytes()));
            assert_ne!(first, second);
        }
    }

    #[test]
    fn revisions_of_a_pod_differ_less_than_pods_and_those_less_than_deployments() {
        let (values, rng) = (Values::pods(16_000), &mut ChaCha8Rng::seed_from_u64(1));
        let pod = values.make(7, rng);
        assert!(!pod.contains(&ID_MARK) && !pod.contains(&DIGIT_MARK));
        let [revision, sibling, other] = [7, 7 + DEPLOYMENTS, 8].map(|key| differing(&pod, &values.make(key, rng)));
        assert!((20..100).contains(&revision), "{revision}");
        assert!((200..400).contains(&sibling), "{sibling}");
        assert!(other > 8000, "{other}");
    }
}
