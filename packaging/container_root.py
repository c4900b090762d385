"""Makes a root of a container's context, as building it FROM scratch does, and runs a command in it.

    container_root.py make CONTEXT ROOT
    container_root.py run CONTEXT ROOT CMD|HEALTHCHECK|PROGRAM [ARGUMENT...]

It knows the instructions that our Containerfile has, and ends at any other. Whoever runs it is root.
"""

import json
import os
import re
import shutil
import sys


def instructions(context):
    with open(os.path.join(context, "Containerfile")) as f:
        text = re.sub(r"^#.*\n", "", f.read(), flags=re.M)
    for line in text.splitlines():
        if line.strip():
            yield line.split(None, 1)


def copy(context, root, args, arch):
    owner = 0
    if args.startswith("--chown="):
        chown, args = args.split(None, 1)
        owner = int(chown.removeprefix("--chown=").split(":")[0])
    source, target = args.replace("${TARGETARCH}", arch).split()
    source, target = os.path.join(context, source), root + target
    if os.path.isfile(source):
        os.makedirs(os.path.dirname(target), exist_ok=True)
        os.chown(shutil.copy(source, target), owner, owner)
        return
    shutil.copytree(source, target, dirs_exist_ok=True)
    for folder, _, files in os.walk(target):
        for path in [folder, *(os.path.join(folder, name) for name in files)]:
            os.chown(path, owner, owner)


def main(verb, context, root, what=None, *arguments):
    arch = {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine]
    environment, user, folder, commands = {}, 0, "/", {}
    for name, args in instructions(context):
        if name == "COPY":
            if verb == "make":
                copy(context, root, args, arch)
        elif name == "ENV":
            environment.update(pair.split("=", 1) for pair in args.split())
        elif name == "USER":
            user = int(args.split(":")[0])
        elif name == "WORKDIR":
            folder = args
        elif name in ("CMD", "HEALTHCHECK"):
            commands[name] = json.loads(args[args.index("["):])
        elif name not in ("FROM", "ARG", "EXPOSE", "VOLUME"):
            sys.exit(f"what does {name} do?")
    if verb == "run":
        environment.update((k, v) for k, v in os.environ.items() if k.startswith(("ZEO_", "ZEORAID_")))
        os.chroot(root)
        os.chdir(folder)
        os.setgroups([])
        os.setgid(user)
        os.setuid(user)
        command = commands.get(what, [what, *arguments])
        os.environ["PATH"] = environment["PATH"]
        os.execvpe(command[0], command, environment)


main(*sys.argv[1:])
