//! Simplification of polygons that only ever adds area, so that nobody drops out of a warning.
//!
//! The usual algorithms cut corners off. This is the planar form of progressive hulls (Sander et al., "Silhouette
//! Clipping", SIGGRAPH 2000): it repeatedly fills the smallest dent, or replaces the least significant edge by extending
//! its neighbours. Coordinates are written with four decimals, which can move an edge by up to 8 m.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use vatra_schema::area::point;

/// Number of vertices on each side of a step that are checked for self-intersection.
const CHECKED_VERTICES_MAX: usize = 3_000;
/// The same while many vertices remain. The steps are then tiny, and a check of all would take quadratic time.
const NEARBY_VERTICES: usize = 200;
/// How far a polygon may grow beyond its bounding box, as a fraction of the longer side of the box. A thin spike adds
/// little area, so without this limit it could reach places far from the warning.
const GROWTH_MAX: f64 = 0.125;

/// Latitude and longitude in degrees.
type Point = (f64, f64);

/// Simplifies valid, closed `polygons` until their total size is at most `bytes_max`, or no step is left.
pub(super) fn simplify(polygons: Vec<&mut String>, bytes_max: usize) {
    let mut rings = Rings::default();
    let ranges = Vec::from_iter(polygons.iter().map(|polygon| rings.add(polygon)));

    let point_bytes = rings
        .vertices
        .iter()
        .map(|vertex| write(vertex.at).len() + 1)
        .max()
        .unwrap_or(1);
    rings.reduce_to((bytes_max / point_bytes).saturating_sub(polygons.len()));

    for (polygon, range) in polygons.into_iter().zip(ranges) {
        let kept = rings.vertices[range]
            .iter()
            .filter(|vertex| !vertex.is_removed);
        *polygon = write_ring(&Vec::from_iter(kept.map(|vertex| vertex.at)));
    }
}

/// Returns the rectangle that encloses `polygons`, or `None` if there are none.
pub(super) fn bounding_box(polygons: &[String]) -> Option<String> {
    let points = polygons
        .iter()
        .flat_map(|polygon| polygon.split(' '))
        .filter_map(point);
    let Bounds { low, high } = Bounds::enclosing(points)?;

    Some(write_ring(&[low, (low.0, high.1), high, (high.0, low.1)]))
}

fn write(at: Point) -> String {
    format!("{:.4},{:.4}", at.0, at.1)
}

fn write_ring(points: &[Point]) -> String {
    Vec::from_iter(points.iter().chain(points.first()).copied().map(write)).join(" ")
}

/// Returns twice the signed area of a triangle.
fn turn(a: Point, b: Point, c: Point) -> f64 {
    (b.0 - a.0) * (c.1 - a.1) - (b.1 - a.1) * (c.0 - a.0)
}

/// A rectangle, given by its south-west and north-east corners.
#[derive(Clone, Copy)]
struct Bounds {
    low: Point,
    high: Point,
}

impl Bounds {
    fn enclosing(points: impl Iterator<Item = Point> + Clone) -> Option<Self> {
        let low = points.clone().reduce(|a, b| (a.0.min(b.0), a.1.min(b.1)))?;
        let high = points.reduce(|a, b| (a.0.max(b.0), a.1.max(b.1)))?;

        Some(Self { low, high })
    }

    /// Extends each side by [`GROWTH_MAX`], within the range of valid coordinates.
    fn with_margin(self) -> Self {
        let Self { low, high } = self;
        let longer_side = f64::max(high.0 - low.0, high.1 - low.1);
        let margin = GROWTH_MAX * longer_side;

        let south = f64::max(low.0 - margin, -90.0);
        let west = f64::max(low.1 - margin, -180.0);
        let north = f64::min(high.0 + margin, 90.0);
        let east = f64::min(high.1 + margin, 180.0);

        Self {
            low: (south, west),
            high: (north, east),
        }
    }

    fn contains(&self, at: Point) -> bool {
        (self.low.0..=self.high.0).contains(&at.0) && (self.low.1..=self.high.1).contains(&at.1)
    }
}

/// The vertices of all polygons, as circular linked lists.
#[derive(Default)]
struct Rings {
    vertices: Vec<Vertex>,
}

#[derive(Clone, Copy)]
struct Vertex {
    at: Point,
    previous: usize,
    next: usize,
    /// The sign of [`turn`] at the convex vertices of its ring.
    orientation: f64,
    /// The rectangle that its ring must stay in.
    limits: Bounds,
    is_removed: bool,
}

/// The removal of one vertex.
struct Step {
    /// The triangle that the polygon gains.
    added: [Point; 3],
    /// The new position of the following vertex.
    next_at: Point,
}

impl Step {
    /// Returns a number that is ordered like the added area.
    fn cost(&self) -> u64 {
        let [a, b, c] = self.added;
        turn(a, b, c).abs().to_bits()
    }

    fn covers(&self, at: Point) -> bool {
        let [a, b, c] = self.added;
        let side = turn(a, b, at);
        side * turn(b, c, at) > 0.0 && side * turn(c, a, at) > 0.0
    }
}

impl Rings {
    /// Adds a polygon, and returns the indexes of its vertices.
    fn add(&mut self, polygon: &str) -> std::ops::Range<usize> {
        let mut points = Vec::from_iter(polygon.split(' ').filter_map(point));
        let area: f64 = points
            .windows(2)
            .map(|edge| turn(points[0], edge[0], edge[1]))
            .sum();
        points.pop();

        let start = self.vertices.len();
        let Some(bounds) = Bounds::enclosing(points.iter().copied()) else {
            return start..start;
        };

        let limits = bounds.with_margin();
        let count = points.len();
        for (index, at) in points.into_iter().enumerate() {
            self.vertices.push(Vertex {
                at,
                previous: start + (index + count - 1) % count,
                next: start + (index + 1) % count,
                orientation: area.signum(),
                limits,
                is_removed: false,
            });
        }
        start..start + count
    }

    fn reduce_to(&mut self, count_max: usize) {
        let queued = |rings: &Rings, index| Some(Reverse((rings.step(index)?.cost(), index)));
        let mut count = self.vertices.len();
        let mut queue = BinaryHeap::from_iter((0..count).filter_map(|index| queued(self, index)));

        while count > count_max
            && let Some(Reverse((cost, index))) = queue.pop()
        {
            // The entry is stale if a neighbour has changed.
            let Some(step) = self.step(index).filter(|step| step.cost() == cost) else {
                continue;
            };
            let reach = if count <= 2 * CHECKED_VERTICES_MAX {
                CHECKED_VERTICES_MAX
            } else {
                NEARBY_VERTICES
            };
            if self.is_obstructed(index, &step, reach) {
                continue;
            }

            let Vertex { previous, next, .. } = self.vertices[index];
            self.vertices[index].is_removed = true;
            self.vertices[previous].next = next;
            self.vertices[next].previous = previous;
            self.vertices[next].at = step.next_at;
            count -= 1;

            for neighbour in [
                self.vertices[previous].previous,
                previous,
                next,
                self.vertices[next].next,
            ] {
                queue.extend(queued(self, neighbour));
            }
        }
    }

    /// Returns how the vertex `index` can be removed without losing area, if it can.
    fn step(&self, index: usize) -> Option<Step> {
        let vertex = self.vertices[index];
        let next = self.vertices[vertex.next];
        let is_triangle = next.next == vertex.previous;
        if vertex.is_removed || is_triangle {
            return None;
        }

        let [a, b, c, d] =
            [vertex.previous, index, vertex.next, next.next].map(|index| self.vertices[index].at);
        if turn(a, b, c) * vertex.orientation <= 0.0 {
            return Some(Step {
                added: [a, b, c],
                next_at: c,
            });
        }

        // Extend the edges before and after `b`-`c` to the point where they meet.
        let height = turn(b, c, d) * vertex.orientation;
        let approach = turn(a, c, d) * vertex.orientation - height;
        if height <= 0.0 || approach <= 0.0 {
            return None;
        }

        let factor = height / approach;
        let apex = (b.0 + factor * (b.0 - a.0), b.1 + factor * (b.1 - a.1));
        vertex.limits.contains(apex).then_some(Step {
            added: [b, apex, c],
            next_at: apex,
        })
    }

    /// Returns whether `step` would make its ring cross itself within `reach` vertices.
    fn is_obstructed(&self, index: usize, step: &Step, reach: usize) -> bool {
        let mut ahead = index;
        let mut behind = index;
        for _ in 0..reach {
            ahead = self.vertices[ahead].next;
            behind = self.vertices[behind].previous;
            if step.covers(self.vertices[ahead].at) || step.covers(self.vertices[behind].at) {
                return true;
            }
            if ahead == behind || self.vertices[ahead].next == behind {
                break;
            }
        }

        false
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use vatra_schema::area::check_polygon;

    use super::*;

    fn contains(polygon: &str, at: Point) -> bool {
        let points = Vec::from_iter(polygon.split(' ').filter_map(point));
        let crosses = |edge: &&[Point]| {
            (edge[0].1 > at.1) != (edge[1].1 > at.1)
                && (turn(edge[0], edge[1], at) > 0.0) == (edge[1].1 > edge[0].1)
        };
        points.windows(2).filter(crosses).count() % 2 == 1
    }

    proptest! {
        #[test]
        fn simplified_polygon_encloses_the_original(
            radii in prop::collection::vec(2.0..3.0_f64, 20..200),
            direction in prop::sample::select(vec![-1.0, 1.0]),
        ) {
            let step = direction * std::f64::consts::TAU / radii.len() as f64;
            let ring = |scale: f64| Vec::from_iter(radii.iter().zip(0..).map(|(radius, number)| {
                let angle = step * f64::from(number);
                (50.0 + scale * radius * angle.sin(), 30.0 + scale * radius * angle.cos())
            }));

            let mut polygon = write_ring(&ring(1.0));
            simplify(vec![&mut polygon], 160);
            prop_assert!(polygon.len() <= 160 && check_polygon(&polygon).is_ok());
            prop_assert!(ring(0.99).into_iter().all(|at| contains(&polygon, at)));
            prop_assert!(!ring(3.0).into_iter().any(|at| contains(&polygon, at)));
        }
    }
}
