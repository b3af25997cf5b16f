# SPDX-License-Identifier: Apache-2.0
"""Libraries that take fsspec's URLs. Each prints what it has read back, which must not depend on the
file system. Runs in .tools/torch: CALLER URL…."""

import json
import sys

import fsspec
import numpy
import pandas

FRAME = pandas.DataFrame({"x": range(600), "day": ["a b", "c=d", "é"] * 200})


def total(frame):
    return {str(day): int(it) for day, it in frame.groupby("day", observed=True)["x"].sum().items()}


def with_pandas(url):
    FRAME.to_csv(f"{url}/t.csv.gz", index=False)
    FRAME.to_parquet(f"{url}/t", partition_cols=["day"], basename_template="{i}.parquet")
    FRAME.to_json(f"{url}/t.jsonl", orient="records", lines=True)
    frames = [pandas.read_csv(f"{url}/t.csv.gz"), pandas.read_json(f"{url}/t.jsonl", lines=True),
              pandas.read_parquet(f"{url}/t"), pandas.read_parquet(f"{url}/t", filters=[("day", "=", "é")])]
    return list(map(total, frames))


def with_polars(url):
    import polars
    import pyarrow.dataset

    fs, root = fsspec.url_to_fs(url)
    with fs.open(f"{root}/t/0.parquet", "wb") as file:
        polars.from_pandas(FRAME).write_parquet(file)
    with fs.open(f"{root}/t/0.parquet") as file:
        frames = [polars.read_parquet(file)]
    frames.append(polars.scan_pyarrow_dataset(pyarrow.dataset.dataset(f"{root}/t", filesystem=fs)).collect())
    return [total(it.to_pandas()) for it in frames]


def with_zarr(url):
    import xarray
    import zarr

    values = numpy.arange(1600).reshape(40, 40)
    zarr.open_group(url, mode="w").create_array("x", data=values, chunks=(5, 5), shards=(20, 20))
    found = [zarr.open_group(url, mode="r")["x"][8:23, 30].tolist()]
    data = xarray.Dataset({"v": (("time", "x"), values)}).chunk(time=10)
    data.to_zarr(url, mode="w")
    data.to_zarr(url, append_dim="time")
    return [*found, list(zarr.open_group(url, mode="r")), int(xarray.open_zarr(url)["v"].sum())]


def with_dask(url):
    import dask.array
    import dask.bag
    import dask.dataframe
    import distributed

    with distributed.Client(n_workers=2, threads_per_worker=1, host="127.0.0.1", dashboard_address=None):
        frame = dask.dataframe.from_pandas(FRAME, npartitions=3)
        frame.head(5, compute=False).to_parquet(f"{url}/t")
        frame.to_parquet(f"{url}/t", partition_on=["day"], overwrite=True)
        frame.to_csv(f"{url}/csv/*.csv", index=False)
        frame.to_csv(f"{url}/one.csv", index=False, single_file=True)
        dask.array.arange(1000, chunks=100).to_zarr(f"{url}/array")
        frames = [dask.dataframe.read_parquet(f"{url}/t"), dask.dataframe.read_csv(f"{url}/csv/*.csv"),
                  dask.dataframe.read_csv(f"{url}/one.csv", blocksize=1000)]
        return [*(total(it.compute()) for it in frames), int(dask.array.from_zarr(f"{url}/array").sum()),
                dask.bag.read_text(f"{url}/csv/*").count().compute()]


def with_ray(url):
    import ray

    ray.init(num_cpus=2, include_dashboard=False, _node_ip_address="127.0.0.1", object_store_memory=200 << 20,
             log_to_driver=False, ignore_reinit_error=True)
    options = {"filesystem": fsspec.url_to_fs(url)[0]}
    data = ray.data.from_pandas(FRAME).repartition(2)
    data.write_parquet(f"{url}/t", **options)
    data.write_csv(f"{url}/csv", **options)
    tables = ray.data.read_parquet(f"{url}/t", **options), ray.data.read_csv(f"{url}/csv", **options)
    return [*(total(it.to_pandas()) for it in tables), ray.data.read_binary_files(f"{url}/csv", **options).count()]


def with_datasets(url):
    import datasets

    source = datasets.Dataset.from_pandas(FRAME)
    for at in range(3):
        source.shard(3, at).to_parquet(f"{url}/data/{at}.parquet")
    source.to_json(f"{url}/all.jsonl")
    source.save_to_disk(f"{url}/saved")
    loaded = [datasets.load_dataset(kind, data_files=f"{url}/{pattern}", split="train", streaming=streaming)
              for kind, pattern in [("parquet", "data/*.parquet"), ("json", "*.jsonl")] for streaming in (False, True)]
    return [total(pandas.DataFrame(list(it))) for it in [*loaded, datasets.load_from_disk(f"{url}/saved")]]


def with_tar_shards(url):
    import io
    import tarfile

    import datasets
    import fsspec

    for shard in range(2):
        with fsspec.open(f"{url}/{shard}.tar", "wb") as file, tarfile.open(fileobj=file, mode="w|") as archive:
            for at in range(6):
                member = tarfile.TarInfo(f"{shard}-{at}.txt")
                member.size = 2
                archive.addfile(member, io.BytesIO(b"%d%d" % (shard, at)))
    return [it["txt"] for it in datasets.load_dataset("webdataset", data_files=f"{url}/*.tar", split="train", streaming=True)]


def with_lightning(url):
    import lightning
    import torch
    from lightning.pytorch.callbacks import ModelCheckpoint
    from lightning.pytorch.demos.boring_classes import BoringModel
    from lightning.pytorch.loggers import CSVLogger

    def train(epochs, **options):
        lightning.seed_everything(1)
        keep = ModelCheckpoint(f"{url}/checkpoints", monitor="step", mode="max", save_top_k=2, save_last=True)
        trainer = lightning.Trainer(
            max_epochs=epochs, limit_train_batches=3, limit_val_batches=0, callbacks=[keep], log_every_n_steps=1,
            logger=CSVLogger(url), enable_progress_bar=False, enable_model_summary=False)
        trainer.fit(BoringModel(), **options)
        return trainer.global_step

    steps = [train(2), train(4, ckpt_path="last")]
    model = BoringModel.load_from_checkpoint(f"{url}/checkpoints/last.ckpt")
    return [steps, torch.cat([it.flatten() for it in model.parameters()]).tolist()]


if __name__ == "__main__":
    caller, *urls = sys.argv[1:]
    print(json.dumps([globals()[f"with_{caller}"](url) for url in urls]))
