//! Real nodes beside the released server of Apache Iggy, which `BIPLANE_TEST_IGGY_PROGRAM` names.

mod content;
mod load;
mod mixed;
mod moves;
mod site;
