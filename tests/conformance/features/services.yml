# Services run alongside the job; steps reach them at localhost, or by name from inside a container.
# needs: engine
on: push
jobs:
  a:
    runs-on: ubuntu-latest
    services: &services
      web: {image: "localhost/coterie-test:1", ports: [80], command: httpd -f -p 80 -h /bin}
    steps: [{shell: bash, run: "exec 3<>/dev/tcp/localhost/${{ job.services.web.ports['80'] }}"}]
  b:
    runs-on: ubuntu-latest
    container: localhost/coterie-test:1
    services: *services
    steps: [{run: wget -q -O /dev/null http://web/true}]
