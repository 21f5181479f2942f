# The image of the example. Copy the wheel of Ringkeep from `make dist` into this directory first.
FROM python:3.13-slim
WORKDIR /app
COPY app.py ringkeep-*.whl ./
RUN pip install --no-cache-dir gunicorn==27.0.1 ./ringkeep-*.whl \
    && useradd --create-home --uid 7400 app && install --directory --owner app --mode 700 /data /archive
USER 7400
ENV RINGKEEP_PATH=/data
# Without a shell, so that gunicorn gets SIGTERM. Its workers have 50 s to hand over the data.
CMD ["gunicorn", "--bind", "0.0.0.0:8000", "--workers", "2", "--graceful-timeout", "50", "app:app"]
