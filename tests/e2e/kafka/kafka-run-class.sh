#!/bin/sh
exec java -Xmx512m $KAFKA_OPTS -Dorg.slf4j.simpleLogger.defaultLogLevel=warn \
    -Dorg.slf4j.simpleLogger.log.kafka.authorizer.logger=info -cp "$(dirname "$0")/../libs/*" "$@"
