<project xmlns="http://maven.apache.org/POM/4.0.0">
  <!-- NameNodes, a DataNode and a KDC in one JVM. -->
  <modelVersion>4.0.0</modelVersion>
  <groupId>larder</groupId><artifactId>hdfs-tests</artifactId><version>1</version>
  <dependencies>
    <dependency><groupId>org.apache.hadoop</groupId><artifactId>hadoop-minicluster</artifactId><version>3.5.0</version></dependency>
    <dependency><groupId>org.apache.hadoop</groupId><artifactId>hadoop-minikdc</artifactId><version>3.5.0</version></dependency>
    <dependency><groupId>org.mockito</groupId><artifactId>mockito-core</artifactId><version>4.11.0</version></dependency>
    <dependency><groupId>org.junit.jupiter</groupId><artifactId>junit-jupiter-api</artifactId><version>5.13.4</version></dependency>
  </dependencies>
</project>
