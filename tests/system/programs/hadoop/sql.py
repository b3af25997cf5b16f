# SPDX-License-Identifier: Apache-2.0
"""Spark SQL with a Hive metastore in the working directory. Each line of input is a statement, and
each line of output its rows, as JSON. The arguments: the class path to add, and properties of
Spark or Hadoop as `name=value`."""

import json
import sys

from pyspark.sql import SparkSession

jars, *settings = sys.argv[1:]
builder = SparkSession.builder.master("local[2]").config("spark.ui.enabled", "false")
builder = builder.config("spark.driver.extraClassPath", jars)
builder = builder.config("spark.driver.extraJavaOptions", "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC")
builder = builder.config("spark.driver.host", "127.0.0.1").config("spark.sql.shuffle.partitions", "1")
builder = builder.enableHiveSupport()
for setting in settings:
    name, value = setting.split("=", 1)
    builder = builder.config(name if name.startswith("spark.") else f"spark.hadoop.{name}", value)
spark = builder.getOrCreate()

for statement in sys.stdin:
    print(json.dumps([list(row) for row in spark.sql(statement).collect()]), flush=True)
spark.stop()
