ARG BASE
FROM $BASE
WORKDIR /app
COPY app.py schema.sql ./
RUN python3 -m py_compile app.py
USER 999
CMD ["python3", "-u", "app.py"]
