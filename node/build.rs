//! Tells the linker that Node.js provides the functions of Node-API, and never to unload the addon.

fn main() {
    napi_build::setup();
}
