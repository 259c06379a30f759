#!/usr/bin/env bash
# Lints and builds the Go and Java carts with Debian's libraries, as DIRECTORY/cart-go and DIRECTORY/cart-java.
set -euo pipefail
out=$(realpath -m "${1:?usage: build.sh DIRECTORY}")
cd "$(dirname "${BASH_SOURCE[0]}")"
protos=../../proto/proto

../../deploy/prerequisites.sh golang-go golang-google-grpc-dev golang-github-golang-protobuf-1-5-dev protoc-gen-go protoc-gen-go-grpc \
    default-jdk-headless protobuf-compiler-grpc-java-plugin libgrpc-java libprotobuf-java libnetty-java libguava-java \
    libperfmark-java libgoogle-common-protos-java libgoogle-gson-java libgeronimo-annotation-1.3-spec-java
mkdir -p "$out/go/src" "$out/java"

export GO111MODULE=off CGO_ENABLED=0 GOPATH="$out/go:/usr/share/gocode"
protoc -I $protos --go_out="$out/go/src" --go-grpc_out="$out/go/src" $protos/*/v1/*.proto
gofmt go/cart.go | diff go/cart.go -
go vet go/cart.go
go build meridian/...
go build -o "$out/cart-go" go/cart.go

jars=(/usr/share/java/{grpc-{api,context,core,netty,protobuf,protobuf-lite,stub},protobuf,guava,gson,perfmark-api}.jar
    /usr/share/java/netty-{buffer,codec,codec-http,codec-http2,common,handler,handler-proxy,resolver,transport}.jar
    /usr/share/java/{proto-google-common-protos,geronimo-annotation-1.3-spec}.jar)
classes=$(printf '%s:' "${jars[@]}")$out/java
protoc -I $protos --plugin=protoc-gen-grpc=/usr/bin/grpc_java_plugin --java_out="$out/java" --grpc_out="$out/java" $protos/kv/v1/kv.proto
javac -cp "$classes" "$out"/java/kv/v1/*.java
javac -Xlint:all,-path,-classfile -Werror -cp "$classes" -d "$out/java" java/Cart.java
printf '#!/usr/bin/env bash\nexec java -cp %q Cart "$@"\n' "$classes" >"$out/cart-java"
chmod +x "$out/cart-java"
