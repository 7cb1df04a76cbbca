greeting: hello
replicas: 2
