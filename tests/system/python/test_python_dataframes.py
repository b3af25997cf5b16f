# SPDX-License-Identifier: Apache-2.0
"""pandas, PyArrow and Polars on `larder://`, in the ways that docs/training.md shows."""

import io

import pandas
import polars
import pyarrow
import pyarrow.csv
import pyarrow.dataset
import pyarrow.parquet
import pytest
from support.fsspec_lake import running_lake

ROWS = {"id": list(range(6)), "text": list("abcdeü"), "split": ["test", "train", "a b"] * 2}


@pytest.fixture(scope="module")
def cloud(package, minio, tmp_path_factory):
    with running_lake(minio, tmp_path_factory.mktemp("frames")) as running, pytest.MonkeyPatch.context() as patch:
        patch.setenv("LARDER_STATE", str(running.larder.state))
        yield running
        running.filesystem().clear_instance_cache()


@pytest.fixture
def root(cloud):
    return cloud.directory()


def rows_of(table):
    return table.sort_by("id").select(list(ROWS)).to_pydict()


def test_pandas(cloud, root):
    frame, url = pandas.DataFrame(ROWS), f"larder://{root}"
    frame.to_csv(f"{url}/t.csv.gz", index=False)
    frame.to_parquet(f"{url}/t.parquet", storage_options=cloud.options)
    frame.to_parquet(f"{url}/parts", partition_cols=["split"])
    stored = cloud.stored(root)
    assert pandas.read_csv(io.BytesIO(stored["t.csv.gz"]), compression="gzip").equals(frame)
    assert pandas.read_parquet(io.BytesIO(stored["t.parquet"])).equals(frame)
    cloud.larder.cli("snapshot", "create", "lake", "v1", f"{root[5:]}/", "--keep")
    for base in (url, url.replace("//lake", "//lake@v1")):
        assert pandas.read_csv(f"{base}/t.csv.gz").equals(frame)
        assert pandas.read_parquet(f"{base}/t.parquet").equals(frame)
        assert pandas.read_parquet(f"{base}/parts").sort_values("id").to_dict("list") == ROWS
    assert list(pandas.read_parquet(f"{url}/parts", filters=[("split", "=", "train")])["id"]) == [1, 4]
    for read in (pandas.read_csv, pandas.read_parquet):
        with pytest.raises(FileNotFoundError):
            read(f"{url}/missing")
    with pytest.raises(PermissionError):
        pandas.read_csv(f"{url}/t.csv.gz", storage_options={**cloud.options, "access_key": "a", "secret_key": "b"})


def test_a_failed_export_of_pandas_replaces_nothing(cloud, root):
    class Unprintable:
        def __str__(self):
            raise ZeroDivisionError

    cloud.put(f"{root}/t.csv", b"old")
    with pytest.raises(ZeroDivisionError):
        pandas.DataFrame({"a": [1, 2, Unprintable()]}).to_csv(f"larder://{root}/t.csv", chunksize=1)
    assert cloud.stored(root) == {"t.csv": b"old"}


@pytest.mark.parametrize("kind", ["parquet", "csv"])
def test_pyarrow(cloud, root, kind):
    fs, table = cloud.filesystem(), pyarrow.table(ROWS)
    layout = {"filesystem": fs, "format": kind}
    for content in (table.slice(0, 3), table):
        pyarrow.dataset.write_dataset(content, f"{root}/parts", partitioning=["split"], partitioning_flavor="hive",
                                      existing_data_behavior="delete_matching", **layout)
    assert f"split=train/part-0.{kind}" in cloud.stored(f"{root}/parts")
    assert rows_of(pyarrow.dataset.dataset(f"{root}/parts", partitioning="hive", **layout).to_table()) == ROWS
    if kind == "parquet":
        pyarrow.parquet.write_table(table, f"{root}/t", filesystem=fs)
        assert pyarrow.parquet.read_table(f"{root}/t", filesystem=fs) == table
    else:
        with fs.open(f"{root}/t", "wb") as file:
            pyarrow.csv.write_csv(table, file)
        with fs.open(f"{root}/t") as file:
            assert pyarrow.csv.read_csv(file) == table


def test_polars(cloud, root):
    fs, frame = cloud.filesystem(), polars.DataFrame(ROWS)
    for write, read in [(frame.write_parquet, polars.read_parquet), (frame.write_csv, polars.read_csv)]:
        with fs.open(f"{root}/t", "wb") as file:
            write(file)
        assert read(cloud.stored(root)["t"]).equals(frame)
        with fs.open(f"{root}/t") as file:
            assert read(file).equals(frame)
    pyarrow.parquet.write_to_dataset(frame.to_arrow(), f"{root}/parts", ["split"], filesystem=fs)
    parts = pyarrow.dataset.dataset(f"{root}/parts", filesystem=fs, partitioning="hive")
    assert rows_of(polars.scan_pyarrow_dataset(parts).collect().to_arrow()) == ROWS
    train = polars.scan_pyarrow_dataset(parts).filter(polars.col("split") == "train")
    assert train.collect()["id"].to_list() == [1, 4]
