<!-- SPDX-License-Identifier: Apache-2.0 -->
<!--
  Global Maven settings for ./check (mvn -gs). Everything comes from Maven Central, whatever
  repositories the POMs of dependencies name. A mirror in ~/.m2/settings.xml takes precedence.
-->
<settings xmlns="http://maven.apache.org/SETTINGS/1.2.0">
  <mirrors>
    <mirror>
      <id>central</id>
      <mirrorOf>*</mirrorOf>
      <url>https://repo.maven.apache.org/maven2</url>
    </mirror>
  </mirrors>
</settings>
