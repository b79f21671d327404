#!/usr/bin/env bash
# Lets the older compiler of `use_cross_compiler` build our crates, by enabling the library features that we use and
# that became stable after it. Cargo calls this instead of rustc.
features=drop_guard,result_option_map_or_default,string_from_utf8_lossy_owned,strip_circumfix,trim_prefix_suffix
exec "$@" "-Zcrate-attr=feature($features)" -A unused_features
