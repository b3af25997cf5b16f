# SPDX-License-Identifier: Apache-2.0
"""Trains with one framework, for test_python_frameworks.py: `train_by_frameworks.py CASE DIRECTORY`.

Each rank saves the samples of each epoch, and those that its sampler has announced.
"""

import json
import os
import pathlib
import pickle
import sys
import threading

import larder
import torch
from torch.utils.data import DataLoader

OUT, SEEN, ANNOUNCED = pathlib.Path(sys.argv[2]), [[], []], []
DATASET = larder.Dataset("/lake/numbers", transform=lambda view: float(bytes(view)))


def record_announcements(announce):
    def recording(transport, entries, **options):
        ANNOUNCED.extend(int(it[-3:]) for it in entries)
        return announce(transport, entries, **options)

    larder._announcer.announce = recording


def lightning(kind=DataLoader, workers=0, callbacks=None, checkpoint=None):
    import lightning

    class Model(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.layer = torch.nn.Linear(1, 1)

        def train_dataloader(self):
            # The process group did not exist when the sampler was made.
            return kind(DATASET, 5, sampler=sampler, num_workers=workers)

        def training_step(self, batch):
            SEEN[self.current_epoch] += batch.tolist()
            return self.layer(batch[:, None].float()).mean()

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), lr=0.0)

    sampler = larder.Sampler(DATASET)
    assert isinstance(pickle.loads(pickle.dumps(larder.Sampler(range(3)))), torch.utils.data.DistributedSampler)
    lightning.Trainer(accelerator="cpu", devices=2, strategy="ddp", max_epochs=2, logger=False, callbacks=callbacks,
                      enable_checkpointing=bool(callbacks)).fit(Model(), ckpt_path=checkpoint)


def accelerate(**options):
    import accelerate

    accelerator = accelerate.Accelerator(cpu=True, dataloader_config=accelerate.DataLoaderConfiguration(**options))
    loader = accelerator.prepare(DataLoader(DATASET, 10, sampler=larder.Sampler(DATASET)))
    for seen in SEEN:
        batches = list(loader)
        assert len(batches) == len(loader)
        seen += torch.cat(batches).tolist()
    placed = larder.Sampler(DATASET, rank=accelerator.process_index, world_size=2)
    try:
        len(accelerator.prepare(DataLoader(DATASET, 10, sampler=placed)))
    except ValueError as error:
        assert "without rank and world_size" in str(error)
    else:
        raise AssertionError("the samples were divided twice")


def accelerate_split():
    accelerate(split_batches=True)


def accelerate_dispatch():
    accelerate(dispatch_batches=True)


def trainer(checkpoint=None, save_steps=100):
    import transformers

    class Model(torch.nn.Linear):
        def forward(self, numbers):
            SEEN[int(trainer.state.epoch)] += numbers.tolist()
            return {"loss": super().forward(numbers[:, None]).mean()}

    class Trainer(transformers.Trainer):
        def _get_train_sampler(self, train_dataset=None):
            return larder.Sampler(self.train_dataset, seed=self.args.seed)

    arguments = transformers.TrainingArguments(
        OUT, use_cpu=True, ddp_backend="gloo", num_train_epochs=2, per_device_train_batch_size=5, save_steps=save_steps, report_to=[]
    )
    trainer = Trainer(Model(1, 1), arguments, lambda it: {"numbers": torch.tensor(it)}, DATASET)
    trainer.train(checkpoint and str(checkpoint))


def resume_accelerate():
    import accelerate

    accelerator = accelerate.Accelerator(cpu=True)

    def train(state):
        loader = accelerator.prepare(DataLoader(DATASET, 5, sampler=(sampler := larder.Sampler(DATASET, prefetch=0))))
        if state:
            sampler.load_state_dict(state)
        for epoch in range(sampler.epoch, 3):
            sampler.set_epoch(epoch)
            for step, batch in enumerate(loader, 1):
                yield batch.tolist(), sampler.state_dict(consumed=step * 5)

    whole = list(train(None))
    for at in 1, 7:
        assert [batch for batch, _ in train(whole[at][1])] == [batch for batch, _ in whole[at + 1:]]


def resume_trainer():
    trainer(save_steps=8)
    rest = SEEN[1][10:]
    SEEN[1].clear()
    torch.distributed.barrier()
    trainer(OUT / "checkpoint-8")
    assert SEEN[1] == rest


def resume_lightning():
    from lightning.pytorch.callbacks import ModelCheckpoint
    from torchdata.stateful_dataloader import StatefulDataLoader

    for kind in DataLoader, StatefulDataLoader:
        SEEN[:], directory = [[], []], OUT / kind.__name__
        saves = [ModelCheckpoint(directory, "{epoch}", save_top_k=-1),
                 ModelCheckpoint(directory, "{step}", save_top_k=-1, every_n_train_steps=2)]
        lightning(kind, workers=1, callbacks=saves)
        whole = SEEN[:]
        # At the end of the epoch, after its last batch, and in the middle of the next.
        for name, done in [("epoch=0", 0), ("step=6", 0), ("step=8", 10)][:2 if kind is DataLoader else 3]:
            SEEN[:] = [[], []]
            lightning(kind, workers=1, checkpoint=directory / f"{name}.ckpt")
            assert [[], whole[1][done:]] == SEEN, (kind, name, SEEN, whole)


def slurm():
    rank = int(os.environ.pop("RANK"))
    os.environ.update(SLURM_PROCID=str(rank), SLURM_STEP_NUM_TASKS=os.environ.pop("WORLD_SIZE"))
    sampler = larder.Sampler(DATASET)
    torch.distributed.init_process_group("gloo", f"file://{OUT}/group", rank=rank, world_size=2)
    for epoch, seen in enumerate(SEEN):
        sampler.set_epoch(epoch)
        seen += torch.cat(list(DataLoader(DATASET, 5, sampler=sampler))).tolist()


record_announcements(larder._announcer.announce)
globals()[sys.argv[1]]()
for thread in threading.enumerate():
    if thread.name == "larder-prefetch":
        thread.join()
# Gloo's threads may abort a process that exits while its group exists.
if torch.distributed.is_initialized():
    torch.distributed.destroy_process_group()
(OUT / f"rank-{os.environ['LOCAL_RANK']}.json").write_text(json.dumps({"seen": SEEN, "announced": ANNOUNCED}))
