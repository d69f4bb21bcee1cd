//! The geometry of the diagram's lines.
//!
//! The cards are in equal cells along one axis: horizontal on a wide page, vertical on a narrow one. Positions along
//! that axis are in per cent, and distances from it in pixels, so the server need not know the page's width.

use super::links::NodePair;

/// The part of a cell over which its lines' ends are spread.
const PORT_SPREAD: f32 = 0.5;
/// Room for a mark beyond the last lane.
const MARGIN_PX: usize = 10;

/// One link's line. It leaves a card, runs along a lane, and returns to the other card.
pub(super) struct MeshWire {
    pub(super) pair: NodePair,
    pub(super) start: f32,
    pub(super) end: f32,
    pub(super) lane: usize,
}

impl MeshWire {
    pub(super) fn length(&self) -> f32 {
        self.end - self.start
    }

    pub(super) fn middle(&self) -> f32 {
        self.start + self.length() / 2.0
    }

    pub(super) fn horizontal_depth(&self) -> usize {
        32 + 18 * self.lane
    }

    pub(super) fn vertical_depth(&self) -> usize {
        22 + 10 * self.lane
    }
}

/// The lines between all pairs of cells. They may cross, but never overlap.
pub(super) struct MeshLayout {
    pub(super) wires: Vec<MeshWire>,
}

impl MeshLayout {
    pub(super) fn new(cells: usize, pair: impl Fn(usize, usize) -> NodePair) -> Self {
        // Where the line to `peer` leaves `cell`. In this order, the lines of one card do not cross.
        let port = |cell: usize, peer: usize| {
            let offset = ((cell + cells - peer) % cells) as f32 / cells as f32 - 0.5;
            centre(cell, cells) + offset * PORT_SPREAD * 100.0 / cells as f32
        };

        let mut wires: Vec<MeshWire> = Vec::new();
        for distance in 1..cells {
            for other in distance..cells {
                let one = other - distance;
                let start = port(one, other);
                let end = port(other, one);
                let is_free = |lane: &usize| {
                    !wires.iter().any(|wire| wire.lane == *lane && wire.start < end && start < wire.end)
                };
                let lane = (0..wires.len()).find(is_free).unwrap_or(wires.len());
                wires.push(MeshWire { pair: pair(one, other), start, end, lane });
            }
        }
        MeshLayout { wires }
    }

    pub(super) fn horizontal_height(&self) -> usize {
        self.wires.iter().map(MeshWire::horizontal_depth).max().unwrap_or(0) + MARGIN_PX
    }

    pub(super) fn vertical_width(&self) -> usize {
        self.wires.iter().map(MeshWire::vertical_depth).max().unwrap_or(0) + MARGIN_PX
    }
}

/// The line from the Web Admin to the leader, as SVG paths for the view boxes in `topology.html`.
pub(super) struct UplinkPaths {
    pub(super) horizontal: String,
    pub(super) vertical: String,
}

impl UplinkPaths {
    pub(super) fn new(cell: usize, cells: usize) -> Self {
        let target = centre(cell, cells);
        let radius = (target - 50.0).clamp(-1.3, 1.3);
        let from = 50.0 + radius;
        let to = target - radius;
        let bend = target - 6.0 / cells as f32;

        UplinkPaths {
            horizontal: format!("M50 0V12Q50 24 {from:.1} 24H{to:.1}Q{target:.1} 24 {target:.1} 36V80"),
            vertical: format!("M17 0V{bend:.1}Q17 {target:.1} 7 {target:.1}H0"),
        }
    }
}

fn centre(cell: usize, cells: usize) -> f32 {
    (cell as f32 + 0.5) * 100.0 / cells as f32
}
