from Cython.Build import cythonize
from setuptools import Extension, setup

import fastcore

# Only the headers are needed. Calls go through fastcore's extension modules, so there is no library to link.
setup(
    ext_modules=cythonize(
        [Extension(name, [f"{name}.pyx"], include_dirs=[fastcore.get_include()]) for name in ("edge", "admission")],
        compiler_directives={"language_level": 3},
    )
)
