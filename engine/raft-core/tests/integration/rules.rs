//! The rules that implementations get wrong, one by one.

mod boot;
mod doors;
mod doubt;
mod durability;
mod flow;
mod handover;
mod hostile;
mod mem_storage;
mod pending;
mod promises;
mod quiet;
mod silence;
mod storage;
mod sync;
