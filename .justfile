# Optional shortcuts for the scripts.

_list:
    @just --justfile .justfile --list

# Format, lints and documentation, as CI checks them
check:
    .ci/run fmt clippy doc lint

# The tests with real SDKs, or a part: just test sdk -k recovery
test *part:
    .ci/test {{ part }}

# Fuzz the parsers of untrusted input: just fuzz guided 10 websocket
fuzz *options:
    .ci/fuzz {{ options }}

# Simulations, with their own options
sim *options:
    .ci/sim run {{ options }}

# Run a benchmark, such as `just bench failover`
bench *options:
    tests/bench/measure {{ options }}

# Compare the binary of `.ci/release/dist` with other systems, which tests/bench/peers/setup installs
peers *options:
    cargo bench --bench peers -- {{ options }}

# A cluster on free ports, for trying out
cluster nodes="3":
    cargo run --release -- demo --nodes {{ nodes }}

# Build the image, and test the files of a release
docker:
    .ci/release/image

# Everything that a change must pass
ci *stages:
    .ci/run {{ stages }}

# Randomised tests, and the checks that take long
deep *stages:
    .ci/deep {{ stages }}
