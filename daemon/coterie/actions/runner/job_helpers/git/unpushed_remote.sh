# A Git remote helper that adds the refs of a simulated event to those of a remote. See gitremote-helpers(7).
#
# Next to this script, `refs` has an object ID and a name on each line. `commits` has the commit to which they lead, and
# its newest ancestor that the remote has. Pushes go to the remote unchanged. This is a shell script because it must run
# in any container that gets the workspace.
remote=$1 url=$2 directory=${0%/*}
read -r commit newest_pushed <"$directory/commits"
options= wanted= needs_ancestors= is_fetching=

# Git repeats its request before each operation, and the helper for HTTP does not know it.
decline_connections() {
    while IFS= read -r line; do
        case $line in
            connect\ *) echo fallback >&3 ;;
            *) printf '%s\n' "$line" ;;
        esac
    done
}

# If the helper fails, Git waits for the end of our output while the filter waits for Git, so the filter must be stopped.
push_over_http() {
    { sh -c 'echo $PPID'; decline_connections; } | {
        read -r filter
        git remote-http "$remote" "$url" || { status=$?; kill -s PIPE "$filter" 2>/dev/null; exit $status; }
    }
}

hand_over_push() {
    exec 3>&1
    case $url in
        http://* | https://*) echo fallback; push_over_http; exit ;;
        /* | ./* | ../* | file://*) echo; exec git receive-pack "${url#file://}" ;;
        ssh://*) rest=${url#ssh://}; host=ssh://${rest%%/*} path=/${rest#*/} ;;
        *) host=${url%%:*} path=${url#*:} ;;
    esac
    ssh=${GIT_SSH_COMMAND:-$(git config core.sshCommand || echo "${GIT_SSH:-ssh}")}
    echo
    exec sh -c "$ssh"' "$@"' ssh "$host" "git-receive-pack $(git rev-parse --sq-quote "$path")"
}

list_refs() {
    listing=$(git ls-remote --symref "$url" </dev/null) || exit
    added=
    while read -r id name; do
        # The remote's own ref counts once it includes the commit, as it does after the job has pushed.
        theirs=$(printf '%s\n' "$listing" | awk -v name="$name" '$2 == name { print $1 }')
        [ -n "$theirs" ] && git merge-base --is-ancestor "$commit" "$theirs" 2>/dev/null && continue
        added="$added $name "
        printf '%s %s\n' "$id" "$name"
        [ "$id" = "$commit" ] || printf '%s %s^{}\n' "$commit" "$name"
    done <"$directory/refs"
    printf '%s\n' "$listing" | awk -v added="$added" '
        $1 == "ref:" { print "@" $2, $3; symbolic[$3]; next }
        { name = $2; sub(/\^[{][}]$/, "", name) }
        NF && !($2 in symbolic) && !index(added, " " name " ") { print $1, $2 }'
    echo
}

fetch() {
    git fetch --quiet --no-tags --no-write-fetch-head --no-recurse-submodules --stdin $options "$url" >&2
}

fetch_wanted() {
    # The workspace has the unpushed commits, so only a change of depth needs the remote. It may share no history.
    if [ -n "$needs_ancestors" ] && [ -n "$options" ] && ! echo "$newest_pushed" | fetch 2>/dev/null; then
        echo "warning: $remote cannot provide the history of the unpushed commit $commit" >&2
    fi
    [ -z "$wanted" ] || printf '%s\n' $wanted | fetch || exit
    wanted= needs_ancestors=
    echo
}

while read -r command first second; do
    case "$command $first" in
        "capabilities ") printf 'connect\nfetch\npush\noption\n\n' ;;
        "connect git-receive-pack") hand_over_push ;;
        connect\ *) echo fallback ;;
        "option depth") options="--depth=$second"; echo ok ;;
        "option deepen-relative") options="--deepen=${options#*=}"; echo ok ;;
        "option deepen-since") options="--shallow-since=@$(git rev-parse --since="$second" | cut -d= -f2)"; echo ok ;;
        "option deepen-not") options="$options --shallow-exclude=$second"; echo ok ;;
        "option update-shallow") echo ok ;;
        option\ *) echo unsupported ;;
        list\ *) list_refs ;;
        fetch\ *)
            if [ "$first" = "$commit" ] || grep -q "^$first " "$directory/refs"; then
                needs_ancestors=1
            else
                wanted="$wanted $first"
            fi
            is_fetching=1 ;;
        *) [ -n "$is_fetching" ] || break; is_fetching=; fetch_wanted ;;
    esac
done
