#!/bin/bash
# Makes schedules-ea651a0.tgz: make_schedules.sh PYTHON OUT.tgz, where PYTHON has release 0.6.0 (commit ea651a0).
# It has two daemons with schedules that run in batches, and in `expected` what that release delivered for each.
set -euo pipefail
python=$1; out=$(realpath -m "$2"); d=$(mktemp -d); cd "$d"
trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf "$d"' EXIT
export HOME="$d/home" XDG_STATE_HOME="$d/home/.local/state" COTERIE_DATA_DIR="$d/a" COTERIE_SOCKET="$d/a.sock"
coterie() { "$python" -m coterie.cli "$@"; }
start() {
  "$python" -m coterie.cli up --config c.yaml --data-dir "$1" --socket "$1.sock" --name "$2" >"$1.log" 2>&1 &
  for _ in $(seq 300); do [ -S "$1.sock" ] && coterie --socket "$1.sock" status >/dev/null 2>&1 && return; sleep 0.5; done
  exit 1
}
mkdir -p home expected lists/in flows
cat > c.yaml <<'Y'
listen: [/ip4/127.0.0.1/tcp/0]
public_network: false
local_discovery: false
port_mapping: false
ipfs_nodes: []
ip_services: []
container_engine: none
isolation: host
slots: 1
presence_interval_s: 1
Y
coterie init --name schedules --data-dir a; start a alice
coterie invite | coterie join - --data-dir b --config c.yaml --name bob; start b bob
never='0 3 29 2 *'

cd lists; printf 'a/one.txt\nb/two.txt\n{#}\n' > three; seq 5 > five; seq 12 > twelve; for n in 1 2; do echo "file $n" > in/$n.txt; done
cat > show.sh <<'S'
echo "$1 $(cat prepared) $COLOR ${#TOKEN} $STORED_LENGTH"
S
schedule() {
  local name=$1; shift
  coterie exec --cron "$never" --name "$name" "$@"; coterie trigger workflow_dispatch -w "$name"
  coterie exec --resume "$name" > "../expected/$name" || [ $? = 1 ]   # two batches have written one file
}
schedule braces --each three --batch-size 3 -- echo '{#}' '{//}' '{/.}' '${{ 1 }}'
schedule files --each-file 'in/*.txt' --batch-size 2 -- cat
schedule appends --each five --batch-size 3 --output out/ -- sh -c 'echo "$1" | tee -a out/all' sh {}
mv out ../expected/out
schedule divided --each twelve -j 4 --output numbers/ -- sh -c 'echo "$1" >> numbers/all' sh {}
mv numbers ../expected/numbers
echo s3cret | coterie secret set STORED
TOKEN=passed schedule options --each five -j 2 --rate 20/s --retries 1 --timeout 1m --on bob \
  --setup 'echo ready > prepared' --env COLOR=blue --secret TOKEN --secret STORED \
  -- sh -c 'STORED_LENGTH=${#STORED} sh show.sh "$1"' sh {}

cd ../flows
cat > flows.py <<'P'
import os
import pathlib

from coterie import File, task, workflow


@task
def numbers():
    return [1, 2, 3]


@task(batch_size=2, rate="20/s")
def square(number, offset):
    pathlib.Path("square.txt").write_text(str(number * number))
    return {"square": number * number + offset, "color": os.environ["COLOR"], "file": File("square.txt")}


@task
def total(rows):
    return [[row["square"], row["color"], pathlib.Path(row["file"]).read_text()] for row in rows]


@workflow
def squares():
    return total(square.map(numbers(), offset=10, max_parallel=2))
P
cat > words.yml <<'Y'
coterie: 1
name: words
inputs:
  suffix: {type: string, default: "?"}
steps:
  shout:
    type: map
    items: [a, b]
    step: {type: process, expression: "format('{0}{1}', item, inputs.suffix)"}
outputs:
  words: ${{ steps.shout.result }}
Y
"$python" - "$never" <<'P'
import json, pathlib, sys
import flows
from coterie import Client

client, cron = Client(), sys.argv[1]
client.register("squares", flows.squares.build(), cron=cron, timezone="Europe/Berlin", placement="job",
                runs_on="linux", env={"COLOR": "green"})
client.register("words", "words.yml", {"suffix": "!"}, cron=cron, placement="job")
P
for name in squares words; do
  coterie trigger workflow_dispatch -w $name --json > ../trigger.json
  "$python" - $name > ../expected/$name <<'P'
import json, re, sys
from coterie import Client

run = Client().run(re.search(r'"run": ?"(\w+)"', open("../trigger.json").read())[1]).wait()
print(json.dumps(run.result("outputs" if sys.argv[1] == "words" else None)))
P
done

cd ..; for s in a b; do coterie --socket $s.sock down; done; wait
grep -rlF "$d" home | xargs -r sed -i "s|$d|/tmp/coterie-compat|g"   # where the files of each schedule go
find expected -type f | xargs tail -n +1
tar czf "$out" --exclude isolation-trial --exclude __pycache__ a b home expected lists
