# SPDX-License-Identifier: Apache-2.0
"""The parts of `test_random_jobs.py`, in reading order:

world      the state of all stores as one dictionary, and the commands that change it
generator  random trees, edits and commands
patterns   what a filter selects, according to the manual
sources    the files that a job finds in its source, with links resolved
model      the outcomes that the manual allows for a command
verdict    compares an outcome with the allowed ones
rsync      a second opinion on copies between directories
places     reads and edits directories and buckets without Larder
driver     runs a command through the CLI or the control socket
history    runs one seed, and reduces a failure to a small example
"""
