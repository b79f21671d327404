//! The scenes for `benches/run.sh crowds`.

use crate::simulation::StoreModel::{Gcs, S3, Strict};
use crate::simulation::{Primitive, StoreModel, Workload};

pub(crate) struct Scene {
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    pub(crate) workload: Workload,
    pub(crate) cases: &'static [Case],
}

/// A store and a number of processes to run a scene with.
#[derive(Clone, Copy)]
pub(crate) struct Case {
    pub(crate) store: StoreModel,
    pub(crate) size: usize,
}

pub(crate) const SCENES: &[Scene] = &[
    Scene {
        name: "readers",
        description: "readers, held 5 s",
        workload: Workload { primitive: Primitive::ReadLock, hold: 5.0 },
        cases: &[
            Case { store: S3, size: 128 },
            Case { store: S3, size: 1000 },
            Case { store: Strict, size: 32 },
            Case { store: Gcs, size: 128 },
            Case { store: Gcs, size: 1000 },
        ],
    },
    Scene {
        name: "permits",
        description: "500 permits, held 5 s",
        workload: Workload { primitive: Primitive::Semaphore { permits: 500 }, hold: 5.0 },
        cases: &[Case { store: S3, size: 2000 }],
    },
    Scene {
        name: "lock",
        description: "one lock, released at once",
        workload: Workload { primitive: Primitive::Lock, hold: 0.0 },
        cases: &[
            Case { store: S3, size: 128 },
            Case { store: Strict, size: 128 },
            Case { store: S3, size: 2000 },
        ],
    },
    Scene {
        name: "lock-200ms",
        description: "one lock, held 200 ms",
        workload: Workload { primitive: Primitive::Lock, hold: 0.2 },
        cases: &[Case { store: S3, size: 512 }],
    },
];
