ARG POSTGRES_IMAGE=postgres:17
FROM ${POSTGRES_IMAGE}
COPY guestbook /usr/local/bin/
USER postgres
ENTRYPOINT ["guestbook"]
