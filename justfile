# Short names for what people type. CI runs the same: .ci/run calls ./check.

# Everything CI runs
ci:
    ./check

# Lints, and the Rust tests that the uncommitted changes can affect
quick:
    ./check --quick

# Unit and integration tests: `just test freshness`
test *args:
    ./check --only unit -- {{args}}

# System tests against a real S3 server: `just system -k warm`
system *args:
    ./check --only system -- {{args}}

# Long fault-injection runs of the page store and its readers (the ignored soak_* tests)
soak *args:
    cargo test -p larder-client --test it -- --ignored --nocapture --test-threads 1 soak_ {{args}}
    cargo test -p larder-pages --test it -- --ignored --nocapture --test-threads 1 soak_ {{args}}

# Regenerate docs/configuration.md and docs/commands.md
config-docs:
    cargo xtask config-docs

# Run the demo
up *args:
    ./up {{args}}
