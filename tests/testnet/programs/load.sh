# Stores a row for each page, and prints all rows. The arguments are a database's client, which reads SQL.
# One connection does all the writing, and it is inside a transaction during each download.
set -eu
echo 'CREATE TABLE IF NOT EXISTS pages (number integer, title text);' | "$@"
stored=$(echo 'SELECT count(*) FROM pages;' | "$@")
for number in $(seq "$stored" "$LAST_PAGE"); do
    echo "BEGIN; INSERT INTO pages VALUES ($number, 'unfinished');"
    title=$(wget -qO- "${START_URL%/*}/$number.html" | grep -o 'page-[0-9]*')
    echo "UPDATE pages SET title = '$title' WHERE number = $number; COMMIT;"
done | "$@"
echo 'SELECT title FROM pages;' | "$@"
