# SPDX-License-Identifier: Apache-2.0
"""Spark and a MapReduce job write through S3A by its magic committer, which finishes uploads in
parts only when the job is done. The arguments: the directory of the connector's jars, a text file,
and settings of S3A as `name=value`."""

import pathlib
import sys

from pyspark.sql import SparkSession

jars, text, *settings = sys.argv[1:]
builder = SparkSession.builder.master("local[2]").config("spark.ui.enabled", "false")
builder = builder.config("spark.jars", ",".join(map(str, pathlib.Path(jars).glob("*.jar"))))
builder = builder.config("spark.driver.extraClassPath", f"{jars}/*")
cloud = "org.apache.spark.internal.io.cloud."
builder = builder.config(
    "spark.sql.sources.commitProtocolClass", cloud + "PathOutputCommitProtocol")
builder = builder.config(
    "spark.sql.parquet.output.committer.class", cloud + "BindingParquetOutputCommitter")
for setting in settings:
    name, value = setting.split("=", 1)
    builder = builder.config(f"spark.hadoop.{name}", value)
spark = builder.getOrCreate()

rows = spark.range(300_000).selectExpr("id", "id % 3 as part").repartition(4)
for _ in range(2):
    rows.write.mode("overwrite").partitionBy("part").parquet("s3a://lake/spark")
rows.where("id < 10").write.mode("append").partitionBy("part").parquet("s3a://lake/spark")
assert spark.read.parquet("s3a://lake/spark").count() == 300_010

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
jvm.org.apache.hadoop.mapreduce.lib.input.FileInputFormat.addInputPath(job, path(f"file://{text}"))
output = jvm.org.apache.hadoop.mapreduce.lib.output.FileOutputFormat
output.setOutputPath(job, path("s3a://lake/words"))
assert job.waitForCompletion(False)
spark.stop()
