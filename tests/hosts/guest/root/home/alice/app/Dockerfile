FROM busybox:1
RUN echo "built with a network: $(ip route | grep -c default)" >/note
