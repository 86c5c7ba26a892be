# Shortcuts for what the scripts do; nothing needs them.

_list:
    @just --justfile .justfile --list

# Format, lints and documentation, as CI checks them
check:
    .ci/run fmt clippy doc lint

# The tests with real SDKs, or a part: just test sdk -k recovery
test *part:
    .ci/test {{ part }}

# Readers of what comes from outside, on inputs that nobody would write: just fuzz guided 10 websocket
fuzz *options:
    .ci/fuzz {{ options }}

# Simulations, with their own options
sim *options:
    .ci/sim run {{ options }}

# The figures of a three-node cluster
bench *options:
    tests/bench/measure {{ options }}

# Orbweb, as `.ci/dist` makes it, beside its peers, which tests/bench/peers/setup installs
peers *options:
    cargo bench --bench peers -- {{ options }}

# A cluster on free ports, for trying out
cluster nodes="3":
    cargo run --release -- demo --nodes {{ nodes }}

# The image, built and used
docker:
    .ci/image

# Everything that a change must pass
ci *stages:
    .ci/run {{ stages }}

# The search for faults, and the checks that take long
deep *stages:
    .ci/deep {{ stages }}
