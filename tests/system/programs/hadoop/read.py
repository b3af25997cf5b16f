# SPDX-License-Identifier: Apache-2.0
"""Spark and a MapReduce job read through S3A; prints what they found. Its arguments: the directory of
the connector's jars, a directory for results, and settings of S3A as `name=value`."""

import json
import pathlib
import sys

from pyspark.sql import SparkSession

jars, out, *settings = sys.argv[1:]
builder = SparkSession.builder.master("local[2]").config("spark.ui.enabled", "false")
builder = builder.config("spark.jars", ",".join(map(str, pathlib.Path(jars).glob("*.jar"))))
builder = builder.config("spark.driver.extraClassPath", f"{jars}/*")
for setting in settings:
    name, value = setting.split("=", 1)
    builder = builder.config(f"spark.hadoop.{name}", value)
spark = builder.getOrCreate()

table = spark.read.parquet("s3a://lake/t/")
rows, total = table.count(), table.where("v < 10").groupBy().sum("id").collect()[0][0]

# The word count of the MapReduce library, in one process.
jvm = spark.sparkContext._jvm
hadoop, kind = jvm.org.apache.hadoop, jvm.java.lang.Class.forName
configuration = hadoop.mapred.JobConf(spark.sparkContext._jsc.hadoopConfiguration())
configuration.set("mapreduce.framework.name", "local")
job = hadoop.mapreduce.Job.getInstance(configuration)
library = "org.apache.hadoop.mapreduce.lib."
job.setMapperClass(kind(library + "map.TokenCounterMapper"))
job.setReducerClass(kind(library + "reduce.IntSumReducer"))
job.setOutputKeyClass(kind("org.apache.hadoop.io.Text"))
job.setOutputValueClass(kind("org.apache.hadoop.io.IntWritable"))
path = hadoop.fs.Path
jvm.org.apache.hadoop.mapreduce.lib.input.FileInputFormat.addInputPath(job, path("s3a://lake/words"))
jvm.org.apache.hadoop.mapreduce.lib.output.FileOutputFormat.setOutputPath(job, path(f"file://{out}"))
assert job.waitForCompletion(False)
counted = pathlib.Path(out, "part-r-00000").read_text().split()
words = dict(zip(counted[::2], map(int, counted[1::2]), strict=True))
spark.stop()
print(json.dumps({"rows": rows, "total": total, "words": words}))
