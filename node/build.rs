//! Sets linker flags so that Node-API symbols come from Node.js, and the addon is never unloaded.

fn main() {
    napi_build::setup();
}
