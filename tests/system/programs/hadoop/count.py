# SPDX-License-Identifier: Apache-2.0
"""Spark counts the files or the distinct rows of tables through S3A. Each line of input is
`files|rows FORMAT PATH`, and each line of output the count or the error, as JSON. Its arguments: the
directory of the connector's jars, and settings of S3A as `name=value`."""

import json
import sys

from pyspark.sql import SparkSession

jars, *settings = sys.argv[1:]
# Each task is tried three times, with the plan of its query.
builder = SparkSession.builder.master("local[2,3]").config("spark.ui.enabled", "false")
builder = builder.config("spark.driver.extraClassPath", f"{jars}/*")
builder = builder.config("spark.driver.extraJavaOptions", "-XX:TieredStopAtLevel=1")
builder = builder.config("spark.sql.shuffle.partitions", "1")
for setting in settings:
    name, value = setting.split("=", 1)
    builder = builder.config(f"spark.hadoop.{name}", value)
spark = builder.getOrCreate()

for line in sys.stdin:
    what, kind, path = line.split()
    try:
        # With a schema, no footer is read before the query runs.
        table = spark.read.format(kind).schema("value string").load(path)
        result = len(table.inputFiles()) if what == "files" else table.distinct().count()
    except Exception as error:
        result = str(error)
    print(json.dumps(result), flush=True)
spark.stop()
