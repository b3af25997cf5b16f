<!-- SPDX-License-Identifier: Apache-2.0 -->
<!--
  Global Maven settings for ./check (mvn -gs). Everything comes from Maven Central: the repositories
  that the POMs of dependencies name are blocked. A mirror in ~/.m2/settings.xml takes precedence.
-->
<settings xmlns="http://maven.apache.org/SETTINGS/1.2.0">
  <mirrors>
    <mirror>
      <id>only-central</id>
      <mirrorOf>*,!central</mirrorOf>
      <url>https://blocked.invalid/</url>
      <blocked>true</blocked>
    </mirror>
  </mirrors>
</settings>
