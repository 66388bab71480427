on: push
jobs:
  test:
    runs-on: ubuntu-latest
    services:
      web:
        image: busybox:1
        ports: ["8080:80"]
    steps:
      - uses: actions/checkout@v5
      - run: sudo apt-get update && sudo apt-get install -y hello && hello
      - name: The service answers
        run: exec 3<>/dev/tcp/localhost/8080 && printf 'HEAD /sh HTTP/1.0\r\n\r\n' >&3 && head -n 1 <&3
      - run: docker build --tag app .
      - run: docker run --rm app cat /note
      - run: podman info --format 'cgroups={{.Host.CgroupsVersion}} network={{.Host.RootlessNetworkCmd}}'
      - run: echo "profile=$(cat /proc/self/attr/current)"
