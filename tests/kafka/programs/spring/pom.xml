<project xmlns="http://maven.apache.org/POM/4.0.0">
  <!-- Spring Boot with Spring Kafka. -->
  <modelVersion>4.0.0</modelVersion>
  <groupId>quire.tests</groupId>
  <artifactId>spring</artifactId>
  <version>1</version>
  <dependencies>
    <dependency><groupId>org.springframework.boot</groupId><artifactId>spring-boot-starter-kafka</artifactId><version>4.2.0</version></dependency>
  </dependencies>
  <build>
    <plugins>
      <plugin><artifactId>maven-dependency-plugin</artifactId><version>3.11.0</version></plugin>
    </plugins>
  </build>
</project>
