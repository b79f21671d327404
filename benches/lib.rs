//! What the programs of this package share.

// We include the files instead of depending on their crate, whose other modules need the internals
// of today's library. The programs must also build with the library of an older commit.
#[path = "../tests/support/src/bucket/mod.rs"]
pub mod bucket;

/// The look of all charts.
pub mod look {
    use plotters::style::RGBColor;

    pub const FONT: &str = "sans-serif";
    /// In pixels.
    pub const WIDTH: u32 = 760;
    pub const INK: RGBColor = RGBColor(60, 60, 60);
    pub const GRID: RGBColor = RGBColor(225, 225, 225);
    /// Blue, orange, green, red, purple, brown, pink and grey.
    pub const SERIES: [RGBColor; 8] = [
        RGBColor(31, 119, 180),
        RGBColor(255, 127, 14),
        RGBColor(44, 160, 44),
        RGBColor(214, 39, 40),
        RGBColor(148, 103, 189),
        RGBColor(140, 86, 75),
        RGBColor(227, 119, 194),
        RGBColor(127, 127, 127),
    ];
}
