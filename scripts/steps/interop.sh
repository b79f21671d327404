# shellcheck shell=bash
# The `interop` suite: runs the documentation's recipes and examples with third-party programs.

step shell-recipes "Runs the recipes for schedulers and shells, with stand-ins for the schedulers" \
    suite=interop packages="git systemd"
shell-recipes() (
    build
    from_conda jq jq==1.8.2
    run_interop test_shell_recipes.py -n 2
)

# Mounting the directories requires root.
step directories "Tests locks in a directory on a network share, on exFAT, and after a power failure" \
    suite=interop root_packages="sshfs openssh-server exfat-fuse exfatprogs"
directories() {
    build
    tests/interop/directories.sh "$leaselock"
}

# This step starts its own MinIO. It lists the emulator only to make sure MinIO is installed.
step name-servers "Runs jobs with glibc's resolver and a silent name server, in a network namespace" \
    suite=interop emulators=minio packages="iproute2 util-linux"
name-servers() {
    if ! unshare --map-root-user --net --mount true 2>/dev/null; then
        left_out+=("the silent name server, which needs namespaces that this host does not allow")
        return
    fi
    await_emulators
    (
        use_python_package
        LEASELOCK_COMMAND=$PWD/$leaselock tests/interop/own_network.sh pytest tests/interop/test_name_servers.py
    )
}

step refused-servers "Tests that S3 servers which let several writers win are refused" \
    suite=interop
refused-servers() {
    build
    tests/interop/unfit.sh "$leaselock"
}

step reverse-proxy "Runs doctor, a counter, a crowd and a detached lease behind nginx, set up as docs/operate/stores.md says" \
    suite=interop emulators=minio
reverse-proxy() {
    build
    await_emulators
    (
        from_conda nginx nginx==1.30.0
        run_interop test_nginx.py
    )
}

step programs "Runs the recipe for schema migrations with dbmate and PostgreSQL" \
    suite=interop emulators="ministack minio"
programs() {
    build
    await_emulators
    (
        from_conda postgres postgresql==18.6
        from_npm migration-tools dbmate@2.36.0
        run_interop test_programs.py -n 10 --dist worksteal
    )
}

# Requires Debian or Ubuntu.
step daemons "Runs exim, git, pg_ctl, gpg, ssh and npm, which leave processes behind, under run --once" \
    suite=interop packages="git gpg gpg-agent openssh-client procps util-linux"
daemons() {
    if ! unshare --map-root-user --mount unshare --map-user=1000 true 2>/dev/null; then
        left_out+=("the programs that leave processes behind, which need namespaces that this host does not allow")
        return
    fi
    build
    (
        from_conda postgres postgresql==18.6
        install_node
        unpack_from_debian servers exim4-daemon-light libgnutls-dane0 libidn12 libnsl2 libunbound8 libwrap0 \
            openssh-server
        run_interop test_daemons.py -n 4
    )
}

step object-keys "Reads and lists the keys of fenced objects with boto3, Azure's SDK, pyarrow and obstore" \
    suite=interop emulators="minio azurite"
object-keys() {
    build
    await_emulators
    (
        use_python_package
        use_node_package
        from_pypi key-readers azure-storage-blob==12.32.1 boto3==1.45.16 obstore==0.12.1 pyarrow==26.0.1 "$pinned_pytest"
        run_interop test_keys.py
    )
}

step moving "Moves a store between directories and buckets, and repairs one, as docs/operate/incidents.md says" \
    suite=interop emulators=minio
moving() {
    build
    await_emulators
    (
        use_python_package
        from_conda copying-programs jq==1.8.2 rclone==1.73.3 rsync==3.4.4
        from_pypi aws-command awscli==1.46.3
        run_interop test_moving.py -n 4
    )
}

step changing-files "Runs the recipe each-changed-files beside rsync, and its advice for buckets on MinIO" \
    suite=interop emulators=minio
changing-files() {
    build
    await_emulators
    (
        from_conda copying-programs jq==1.8.2 rclone==1.73.3 rsync==3.4.4
        run_interop test_changing_files.py -n 4
    )
}

step data-tools "Runs the recipes for Airflow, five table formats and files, and reads fenced objects in other tools" \
    suite=interop emulators="$all_emulators" prepare=prepare_data_tools
data_tools=(Airflow Delta Iceberg Icechunk Lance Zarr)
prepare_data_tools() { python/check.sh --install "${data_tools[@]}"; }
data-tools() {
    build
    await_emulators
    LEASELOCK_EXTENSION=$python_extension python/check.sh "${data_tools[@]}"
    (
        use_python_package
        install_node
        from_conda jq jq==1.8.2
        # The AWS CLI gets its own environment, so that its dependencies can't conflict with those of s3fs.
        from_pypi aws-command awscli==1.46.3
        from_pypi file-tools adlfs==2026.8.0 duckdb==2.0.1 gcsfs==2026.12.0 \
            opendal==0.47.12 polars==2.2.0 psutil==7.2.2 pyarrow==26.0.1 "$pinned_pytest" \
            "$(sed -n 's/^# pip install //p' docs/recipes/publish_draft.py)"
        run_interop test_files.py
    )
}

step pipeline "Kills, stops and freezes the loader of examples/loader.md, and reads its table in DuckDB" \
    suite=interop emulators="minio azurite gcs"
pipeline() {
    build_targets --example loader --bin leaselock
    await_emulators
    (
        from_pypi pipeline-readers adlfs==2026.8.0 duckdb==2.0.1 gcsfs==2026.12.0 psutil==7.2.2 pyarrow==26.0.1 \
            "$pinned_pytest" "$pinned_xdist" s3fs==2026.9.0
        run_interop test_pipeline.py -n 4 --dist worksteal
    )
}

step pipeline-histories "Runs pipelines through long histories, without each safeguard, on PostgreSQL, and with a cursor" \
    suite=interop emulators=minio packages="curl util-linux"
pipeline-histories() {
    build_pipelines
    await_emulators
    (
        use_pipeline_tools
        from_conda postgres postgresql==18.6
        from_pypi postgres-driver psutil==7.2.2 'psycopg[binary]==3.3.11' "$pinned_pytest" "$pinned_xdist"
        export NIGHTLY_SEEDS=${NIGHTLY_SEEDS:-2 3 4} NIGHTLY_LAPS=${NIGHTLY_LAPS:-3}
        run_interop test_cursor_pipeline.py tests/interop/test_nightly_postgres.py \
            tests/interop/test_nightly_pipeline.py::test_{history,scene_goes_wrong_without} -n 6 --dist worksteal
    )
}

step databases "Runs the recipe sql_fence.py on SQLite, PostgreSQL, MariaDB and DuckDB" \
    suite=interop packages="mariadb-server-core util-linux"
databases() (
    from_conda postgres postgresql==18.6
    # Unlike DuckDB 2, this version doesn't report a row count.
    from_pypi sql-drivers duckdb==1.5.6 psutil==7.2.2 'psycopg[binary]==3.3.11' PyMySQL==1.2.4 "$pinned_pytest"
    run_interop test_databases.py
)

step table-maintenance "Runs the recipe for table maintenance in five table formats, beside slow and frozen jobs" \
    suite=interop
table-maintenance() (
    use_python_package
    install_newer_python
    from_pypi table-formats deltalake==1.8.0 'ducklake-sdk[polars]==0.0.21' icechunk==2.4.1 polars==2.2.0 \
        pyarrow==26.0.1 'pyiceberg[pyarrow,sql-sqlite]==0.12.0' pylance==15.0.0 zarr==3.5.0 \
        "$pinned_pytest" "$pinned_xdist"
    run_interop test_table_maintenance.py -n 7 --dist worksteal
)

step permissions "Does each role's work, and runs and prunes the payment example, with only the shipped policies" \
    suite=interop emulators="ministack azurite gcs"
permissions() {
    build
    await_emulators
    (
        use_python_package
        use_python_tools
        install_iam_evaluator
        run_interop test_permissions.py
    )
}

step schemas "Checks the workflows and manifests against their schemas" \
    suite=interop
schemas() (
    from_pypi schemas check-jsonschema==0.40.0 kubernetes-validate==1.37.0
    from_conda actionlint actionlint==1.7.12
    # Without shellcheck, actionlint silently skips the scripts embedded in a workflow.
    install_shellcheck
    actionlint .github/workflows/*.yml
    cd docs/recipes
    actionlint github-actions.yml
    check-jsonschema --builtin-schema vendor.gitlab-ci gitlab-ci.yml
    kubernetes-validate --strict kubernetes-cronjob.yaml
)

step job-runners "Runs the recipes for Airflow, Celery, Dagster and dbt in those programs" \
    suite=interop emulators="ministack minio"
job-runners() {
    build
    await_emulators
    python/check.sh --install Airflow Celery Dagster dbt
    (
        from_conda runner-servers postgresql==18.6 redis-server==8.8.0
        run_interop test_job_runners.py -n 10 --dist worksteal
    )
}

# To test other builds of the library, set LEASELOCK_BUILD to their directory. For release builds, it's target/release:
#   cargo build --release -p leaselock -p leaselock-node -p leaselock-python --lib --example lambda_handler
step deadlines "Runs the three Lambda handlers through outages, in a mock of Lambda that freezes and kills them" \
    suite=interop emulators=minio
deadlines() {
    build
    [[ -n ${LEASELOCK_BUILD-} ]] || build_targets --example lambda_handler
    await_emulators
    # The client gets its own environment. Install in a subshell, so that the tests keep their own Python.
    (from_pypi lambda-python "$(tests/interop/recipe_packages.py Lambda)")
    (
        LEASELOCK_BUILD=$(realpath "${LEASELOCK_BUILD:-target/debug}")
        export LEASELOCK_BUILD
        python_extension=$LEASELOCK_BUILD/lib_leaselock.so use_python_package
        node_addon=$LEASELOCK_BUILD/libleaselock_node.so use_node_package
        run_interop test_deadlines.py -n 16 --dist worksteal
    )
}

step runtimes "Runs the examples for Lambda's durable functions, Dask, Ray, Spark and Temporal in those runtimes" \
    suite=interop emulators=minio packages=default-jre-headless
runtimes() {
    build
    await_emulators
    # The package versions are pinned in the recipes. Install in a subshell, so that the tests keep their own Python.
    # shellcheck disable=SC2046 # The output is a list.
    (from_pypi runtimes aws-durable-execution-sdk-python-testing==1.4.0 \
        $(tests/interop/recipe_packages.py Dask Ray Spark Temporal) \
        $(sed -n 's/^# pip install //p' docs/recipes/durable_function.py))
    (
        from_conda temporal temporalio-cli==1.7.0
        # Run serially. Spark and Ray each saturate two cores at startup, which would make other tests lose their
        # leases.
        run_interop test_runtimes.py
    )
}

step node-neighbours "Runs the Node.js package on Bun and Deno, through three bundlers, and in Lambda's client" \
    suite=interop emulators=minio packages="make openssl xz-utils"
node-neighbours() {
    build
    LEASELOCK_ADDON=$node_addon node/check.sh --build
    await_emulators
    LEASELOCK_COMMAND=$PWD/$leaselock node/test/hazards/run.sh bun deno bundlers lambda
}

step clusters "Runs the recipes for dead holders and clusters with gh, kubectl and Slurm" \
    suite=interop packages="mariadb-server-core openssl slurmctld slurmd slurmdbd slurm-client"
clusters() (
    build
    from_conda platform-programs etcd==3.4.16 gh==2.102.0 jq==1.8.2 kubernetes-client==1.34.3 kubernetes-server==1.34.3
    run_interop test_clusters.py
)

step languages "Runs the examples of 'leaselock hold' in Go and Bash" \
    suite=interop
languages() (
    build
    from_conda languages bash==5.2.37 go-nocgo==1.26.3 jq==1.8.2
    run_interop test_languages.py
)

# Requires Debian or Ubuntu.
step schedulers "Compares periods with the firings of cron and systemd when the clocks change" \
    suite=interop packages="systemd util-linux"
schedulers() {
    local options=()
    if ! unshare --mount --map-root-user true 2>/dev/null; then
        options+=(--deselect test_schedulers.py::test_cron)
        left_out+=("Debian's cron, which needs a mount namespace that this host does not allow")
    fi
    build_targets --example periods
    unpack_from_debian cron cron
    run_interop test_schedulers.py "${options[@]}"
}

# Requires Debian or Ubuntu, or an existing Prometheus installation with promtool and the node exporter.
step metrics "Follows status through a real Prometheus to its alerts" \
    suite=interop
metrics() (
    build
    install_prometheus
    promtool test rules docs/alerts/leaselock.test.yml
    run_interop test_metrics.py
)

step lock-events "Turns the Python package's lock events into Prometheus metrics, with docs/recipes/lock_metrics.py" \
    suite=interop
lock-events() (
    use_python_package
    from_pypi prometheus-client prometheus-client==0.27.0 psutil==7.2.2 "$pinned_pytest"
    run_interop test_lock_events.py
)

# This step isn't in any suite, because it installs Ceph's daemons system-wide as root, in whichever version the
# distribution has. Run it after changing the store check or how S3 errors are read.
step ceph "Tests locks on a real Ceph; needs root on Debian or Ubuntu"
ceph() {
    build
    tests/interop/ceph.sh "$leaselock"
}
