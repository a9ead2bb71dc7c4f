# The program of an earlier commit, for the test of upgrades. It has the same dependencies.
ARG IMAGE
FROM ${IMAGE}
COPY couchdiscover /former/couchdiscover
ENV PYTHONPATH=/former
