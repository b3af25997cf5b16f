# SPDX-License-Identifier: Apache-2.0
"""Writes OCI image archives without a container engine. Called by dist.sh:

    image.py build CONTEXT ARCHITECTURE REFERENCE ARCHIVE
    image.py combine ARCHIVE IMAGE...

`build` interprets CONTEXT/Containerfile, which starts FROM scratch and has one COPY, USER, ENV,
LABEL, VOLUME, EXPOSE, ENTRYPOINT or CMD on each line. `combine` puts the images of several
architectures under one index. The bytes depend only on the inputs and on SOURCE_DATE_EPOCH.
"""

import gzip
import hashlib
import io
import json
import os
import shlex
import sys
import tarfile
import time
from pathlib import Path, PurePosixPath
from typing import Any

Json = dict[str, Any]
# The content (None for a directory), the mode, the user and the group.
Entry = tuple[bytes | None, int, int, int]

DIRECTORY: Entry = (None, 0o755, 0, 0)
MEDIA_TYPE = "application/vnd.oci.image."
# containerd and Docker name an imported image by the first annotation, Podman by the second.
NAME_ANNOTATIONS = ("io.containerd.image.name", "org.opencontainers.image.ref.name")


class Layout:
    """The files of an OCI image layout."""

    def __init__(self) -> None:
        self.files: dict[str, bytes] = {"oci-layout": encode({"imageLayoutVersion": "1.0.0"})}

    def add(self, kind: str, content: bytes) -> Json:
        """Stores a blob and returns its descriptor."""
        blob = {"mediaType": MEDIA_TYPE + kind, "digest": digest(content), "size": len(content)}
        self.files[path_of(blob)] = content
        return blob

    def write(self, archive: Path, root: Json, reference: str) -> None:
        """Writes an archive whose only image is `root`: Podman refuses one with several."""
        named = {**root, "annotations": dict.fromkeys(NAME_ANNOTATIONS, reference)}
        self.files["index.json"] = index_of([named])
        partial = archive.with_name(archive.name + ".partial")
        partial.write_bytes(tar({name: (it, 0o644, 0, 0) for name, it in self.files.items()}))
        partial.replace(archive)


def build(context: Path, architecture: str, reference: str, archive: Path) -> None:
    entries, settings = interpret(context)
    layout, content = Layout(), tar(entries)
    layer = layout.add("layer.v1.tar+gzip", compress(content))
    platform = {"architecture": architecture, "os": "linux"}
    created = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(timestamp()))
    config = layout.add("config.v1+json", encode({
        **platform,
        "created": created,
        "config": settings,
        "rootfs": {"type": "layers", "diff_ids": [digest(content)]},
        "history": [{"created": created, "created_by": "cargo xtask dist"}],
    }))
    manifest = layout.add("manifest.v1+json", encode({
        "schemaVersion": 2,
        "mediaType": MEDIA_TYPE + "manifest.v1+json",
        "config": config,
        "layers": [layer],
    }))
    # Without its containerd image store, `docker load` reads only this file.
    layout.files["manifest.json"] = encode(
        [{"Config": path_of(config), "RepoTags": [reference], "Layers": [path_of(layer)]}]
    )
    layout.write(archive, {**manifest, "platform": platform}, reference)


def combine(archive: Path, images: list[Path]) -> None:
    layout, manifests, references = Layout(), [], set()
    for image in images:
        with tarfile.open(image) as source:
            files = {it.name: file.read() for it in source if (file := source.extractfile(it))}
        [manifest] = json.loads(files["index.json"])["manifests"]
        references.add(manifest.pop("annotations")[NAME_ANNOTATIONS[0]])
        manifests.append(manifest)
        layout.files.update({name: it for name, it in files.items() if name.startswith("blobs/")})
    [reference] = references
    layout.write(archive, layout.add("index.v1+json", index_of(manifests)), reference)


def interpret(context: Path) -> tuple[dict[str, Entry], Json]:
    """Returns the files and the runtime settings that the Containerfile describes."""
    entries: dict[str, Entry] = {}
    settings: Json = {"Env": [], "Labels": {}, "Volumes": {}, "ExposedPorts": {}}
    for line in (context / "Containerfile").read_text().splitlines():
        match shlex.split(line, comments=True):
            case [] | ["FROM", "scratch"]:
                pass
            case ["COPY", source, target]:
                entries |= copy(context / source, target, 0, 0)
            case ["COPY", owner, source, target] if owner.startswith("--chown="):
                user, group = owner.removeprefix("--chown=").split(":")
                entries |= copy(context / source, target, int(user), int(group))
            case ["USER", user]:
                settings["User"] = user
            case ["ENV", *pairs]:
                settings["Env"] += pairs
            case ["LABEL", *pairs]:
                settings["Labels"].update(it.split("=", 1) for it in pairs)
            case ["VOLUME", path]:
                settings["Volumes"][path] = {}
            case ["EXPOSE", *ports]:
                settings["ExposedPorts"].update({f"{it}/tcp": {} for it in ports})
            case ["ENTRYPOINT" | "CMD" as instruction, *_]:
                settings[instruction.capitalize()] = json.loads(line.removeprefix(instruction))
            case _:
                sys.exit(f"image.py: cannot build `{line}`; add that instruction to `interpret`")
    return entries, settings


def copy(source: Path, target: str, user: int, group: int) -> dict[str, Entry]:
    """Returns the directory `source` as `target`. Modes are normalized, as git does."""
    entries: dict[str, Entry] = {}
    for path in [source, *source.rglob("*")]:
        name = str(PurePosixPath(target.lstrip("/"), path.relative_to(source)))
        mode = 0o755 if path.stat().st_mode & 0o100 else 0o644
        entries[name] = (None if path.is_dir() else path.read_bytes(), mode, user, group)
    return entries


def tar(entries: dict[str, Entry]) -> bytes:
    """Returns an archive of the entries and their parent directories, sorted by name."""
    parents = {str(it): DIRECTORY for name in entries for it in PurePosixPath(name).parents}
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.USTAR_FORMAT) as archive:
        for name, (content, mode, user, group) in sorted((parents | entries).items()):
            if name == ".":
                continue
            header = tarfile.TarInfo(name)
            header.type = tarfile.DIRTYPE if content is None else tarfile.REGTYPE
            header.mode, header.uid, header.gid = mode, user, group
            header.size, header.mtime = len(content or b""), timestamp()
            archive.addfile(header, io.BytesIO(content or b""))
    return buffer.getvalue()


def compress(content: bytes) -> bytes:
    """Unlike `gzip.compress`, this writes the same header in every version of Python."""
    buffer = io.BytesIO()
    with gzip.GzipFile(fileobj=buffer, mode="wb", compresslevel=6, mtime=0) as file:
        file.write(content)
    return buffer.getvalue()


def index_of(manifests: list[Json]) -> bytes:
    kind = MEDIA_TYPE + "index.v1+json"
    return encode({"schemaVersion": 2, "mediaType": kind, "manifests": manifests})


def path_of(descriptor: Json) -> str:
    return f"blobs/{descriptor['digest'].replace(':', '/')}"


def digest(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def encode(document: Json | list[Json]) -> bytes:
    return json.dumps(document, sort_keys=True, separators=(",", ":")).encode()


def timestamp() -> int:
    return int(os.environ["SOURCE_DATE_EPOCH"])


def main() -> None:
    match sys.argv[1:]:
        case ["build", context, architecture, reference, archive]:
            build(Path(context), architecture, reference, Path(archive))
        case ["combine", archive, *images] if images:
            combine(Path(archive), [Path(it) for it in images])
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
