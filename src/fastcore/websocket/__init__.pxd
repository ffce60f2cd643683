from fastcore.websocket._websocket cimport *
