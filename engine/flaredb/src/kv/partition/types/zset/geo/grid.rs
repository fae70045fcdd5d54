//! Positions, distances, and the grid cells that cover an area.
//!
//! The grid of level `n` has `2^n` columns of longitude and as many rows of latitude. The number of
//! a cell interleaves the bits of its column (odd) and its row (even). A score is the number of a
//! cell at level 26.

use std::ops::Range;

use libm::{asin, cos, sin};

const LEVEL_MAX: u32 = 26;
/// The highest longitude and latitude, in degrees. The latter is that of Web Mercator.
const LIMITS: [f64; 2] = [180.0, 85.051_128_78];
/// In meters, like all distances here.
const EARTH_RADIUS: f64 = 6_372_797.560_856;
const HALF_EQUATOR: f64 = 20_037_726.37;
const RADIANS_PER_DEGREE: f64 = std::f64::consts::PI / 180.0;
/// The offsets of the columns and rows of a cell and its neighbours, in Redis's order.
const NEIGHBOURS: [[i64; 2]; 9] =
    [[0, 0], [0, 1], [0, -1], [1, 0], [-1, 0], [1, 1], [-1, 1], [1, -1], [-1, -1]];

/// A longitude and a latitude in degrees.
#[derive(Clone, Copy, Debug)]
pub(super) struct Point([f64; 2]);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cell {
    level: u32,
    /// Its column and its row.
    indexes: [u32; 2],
}

/// An area around a point.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

impl Point {
    pub(super) fn new(degrees: [f64; 2]) -> Option<Self> {
        [0, 1].iter().all(|&axis| degrees[axis].abs() <= LIMITS[axis]).then_some(Self(degrees))
    }

    /// Returns the center of the cell that a score names.
    pub(super) fn of_score(score: f64) -> Self {
        let number = score as u64;
        let cell = Cell { level: LEVEL_MAX, indexes: [gather(number >> 1), gather(number)] };
        Self([0, 1].map(|axis| {
            let Range { start, end } = cell.extent(axis);
            ((start + end) / 2.0).clamp(-LIMITS[axis], LIMITS[axis])
        }))
    }

    pub(super) fn degrees(self) -> [f64; 2] {
        self.0
    }

    pub(super) fn score(self) -> f64 {
        self.cell(LEVEL_MAX, LIMITS).number() as f64
    }

    /// Returns the standard geohash, whose grid reaches the poles. Its last digit is always 0.
    pub(super) fn geohash(self) -> [u8; 11] {
        let number = self.cell(LEVEL_MAX, [180.0, 90.0]).number();
        std::array::from_fn(|at| {
            let digit = 47usize.checked_sub(5 * at).map_or(0, |shift| number >> shift & 31);
            b"0123456789bcdefghjkmnpqrstuvwxyz"[digit as usize]
        })
    }

    fn cell(self, level: u32, limits: [f64; 2]) -> Cell {
        let share = |axis: usize| (self.0[axis] + limits[axis]) / (2.0 * limits[axis]);
        Cell { level, indexes: [0, 1].map(|axis| (share(axis) * f64::from(1 << level)) as u32) }
    }

    /// Returns the great-circle distance, by the haversine formula.
    pub(super) fn distance(self, other: Self) -> f64 {
        let [from, to] = [self, other].map(|it| it.0.map(|degrees| degrees * RADIANS_PER_DEGREE));
        let across = sin((to[0] - from[0]) / 2.0);
        if across == 0.0 {
            return EARTH_RADIUS * (to[1] - from[1]).abs();
        }
        let along = sin((to[1] - from[1]) / 2.0);
        let haversine = along * along + cos(from[1]) * cos(to[1]) * across * across;
        2.0 * EARTH_RADIUS * asin(haversine.sqrt().min(1.0))
    }
}

impl Cell {
    fn number(self) -> u64 {
        spread(self.indexes[0]) << 1 | spread(self.indexes[1])
    }

    /// Returns its longitudes if `axis` is 0, and its latitudes if it is 1.
    fn extent(self, axis: usize) -> Range<f64> {
        let (limit, index) = (LIMITS[axis], f64::from(self.indexes[axis]));
        let edge = |index: f64| -limit + index / f64::from(1 << self.level) * (2.0 * limit);
        edge(index)..edge(index + 1.0)
    }

    /// The grid wraps around in both directions.
    fn moved(self, by: [i64; 2]) -> Self {
        let index = |axis: usize| match by[axis] {
            0 => self.indexes[axis],
            by => (i64::from(self.indexes[axis]) + by).rem_euclid(1 << self.level) as u32,
        };
        Self { indexes: [0, 1].map(index), ..self }
    }

    fn scores(self) -> Range<f64> {
        let score = |number: u64| (number << (2 * (LEVEL_MAX - self.level))) as f64;
        score(self.number())..score(self.number() + 1)
    }
}

impl Shape {
    /// Returns the distance of a point from the center, if the point is inside.
    pub(super) fn distance_if_inside(self, center: Point, point: Point) -> Option<f64> {
        match self {
            Self::Circle { radius } => Some(center.distance(point)).filter(|it| *it <= radius),
            Self::Box { width, height } => {
                let corner = Point([center.0[0], point.0[1]]);
                let is_inside = corner.distance(center) <= height / 2.0
                    && point.distance(corner) <= width / 2.0;
                is_inside.then(|| center.distance(point))
            }
        }
    }

    /// Returns disjoint ranges of scores that cover the area: up to nine cells around the center.
    pub(super) fn scores(self, center: Point) -> Vec<Range<f64>> {
        let (half_width, half_height, reach) = match self {
            Self::Circle { radius } => (radius, radius, radius),
            Self::Box { width, height } => {
                let (x, y) = (width / 2.0, height / 2.0);
                (x, y, (x * x + y * y).sqrt())
            }
        };
        let (latitude, rise) = (center.0[1], half_height / EARTH_RADIUS / RADIANS_PER_DEGREE);
        // The area is widest in degrees at its edge that is nearer to the pole.
        let widest = if latitude < 0.0 { latitude - rise } else { latitude + rise };
        let run = half_width / EARTH_RADIUS / cos(widest * RADIANS_PER_DEGREE) / RADIANS_PER_DEGREE;
        let bounds =
            [(0, run), (1, rise)].map(|(axis, by)| center.0[axis] - by..center.0[axis] + by);
        let mut cell = center.cell(level_for(reach, latitude), LIMITS);
        let falls_short = |axis: usize| {
            cell.moved([-1, -1]).extent(axis).start > bounds[axis].start
                || cell.moved([1, 1]).extent(axis).end < bounds[axis].end
        };
        if cell.level > 1 && (falls_short(0) || falls_short(1)) {
            cell = center.cell(cell.level - 1, LIMITS);
        }
        let is_needed = |by: &[i64; 2]| {
            [0, 1].into_iter().all(|axis| match by[axis] {
                -1 if cell.level > 1 => cell.extent(axis).start >= bounds[axis].start,
                1 if cell.level > 1 => cell.extent(axis).end <= bounds[axis].end,
                _ => true,
            })
        };
        let mut all = Vec::new();
        for scores in NEIGHBOURS.into_iter().filter(is_needed).map(|by| cell.moved(by).scores()) {
            if !all.contains(&scores) {
                all.push(scores);
            }
        }
        all
    }
}

/// Returns a level whose cells are larger than a distance, at a latitude.
fn level_for(distance: f64, latitude: f64) -> u32 {
    if distance == 0.0 {
        return LEVEL_MAX;
    }
    let doubled = std::iter::successors(Some(distance), |distance| Some(distance * 2.0));
    let doublings = doubled.take_while(|distance| *distance < HALF_EQUATOR).count() as u32;
    let narrowing = u32::from(latitude.abs() > 66.0) + u32::from(latitude.abs() > 80.0);
    doublings.saturating_sub(1 + narrowing).clamp(1, LEVEL_MAX)
}

/// Keeps runs of 1, 2, 4, 8, 16 and 32 bits, and drops as many between them.
const MASKS: [u64; 6] = [
    0x5555_5555_5555_5555,
    0x3333_3333_3333_3333,
    0x0f0f_0f0f_0f0f_0f0f,
    0x00ff_00ff_00ff_00ff,
    0x0000_ffff_0000_ffff,
    0x0000_0000_ffff_ffff,
];

/// Moves bit `n` to bit `2n`.
fn spread(index: u32) -> u64 {
    (0..5).rfold(index.into(), |bits, step| (bits | bits << (1 << step)) & MASKS[step])
}

/// The inverse of [`spread`]. Ignores the odd bits.
fn gather(number: u64) -> u32 {
    (0..5).fold(number & MASKS[0], |bits, step| (bits | bits >> (1 << step)) & MASKS[step + 1])
        as u32
}
