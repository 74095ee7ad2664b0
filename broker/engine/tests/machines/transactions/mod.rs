//! The transaction coordinator, driven as a broker drives it.

mod hold;
mod limits;
mod markers;
mod protocol;
mod records;
mod rig;
mod simulation;
